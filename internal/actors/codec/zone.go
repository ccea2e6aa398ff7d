package codec

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	_ "time/tzdata" // a key may move to a member that has no time zone database
)

// zone identifies a time.Location in every process.
type zone struct {
	Name    string `cbor:"1,keyasint,omitempty"` // in the time zone database, unless the zone is fixed
	IsFixed bool   `cbor:"2,keyasint,omitempty"`
	Offset  int    `cbor:"3,keyasint,omitempty"` // of a fixed zone, in seconds east of UTC
}

var utc = zone{Name: "UTC"}

// maxCachedZones bounds the cache of locations, because callers may choose the names of fixed zones.
const maxCachedZones = 4096

var (
	locations   sync.Map // of zone to *time.Location
	cachedZones atomic.Int32
)

// location returns the same pointer for the same zone, because == compares the pointers of two times.
func (z zone) location() (*time.Location, error) {
	if l, ok := locations.Load(z); ok {
		return l.(*time.Location), nil
	}
	l := time.FixedZone(z.Name, z.Offset)
	if !z.IsFixed {
		var err error
		if l, err = time.LoadLocation(z.Name); err != nil {
			return nil, fmt.Errorf("load the time zone %q: %w", z.Name, err)
		}
	}
	if cachedZones.Load() >= maxCachedZones {
		return l, nil
	}
	cachedZones.Add(1)
	cached, _ := locations.LoadOrStore(z, l)
	return cached.(*time.Location), nil
}

// localZoneName returns the name of the zone in /etc/localtime, which Go calls "Local", or "".
var localZoneName = sync.OnceValue(func() string {
	path, _ := os.Readlink("/etc/localtime") // a copied file has no name
	_, name, _ := strings.Cut(path, "zoneinfo/")
	return name
})

// portableTime returns t as any member would decode it, and its zone. It has no monotonic reading. It is
// not in time.Local, which differs between members, but in the zone that this stands for here.
func portableTime(t time.Time) (time.Time, zone, error) {
	t = t.Round(0)
	location := t.Location()
	if location == time.UTC {
		return t, utc, nil
	}
	abbreviation, offset := t.Zone()
	start, end := t.ZoneBounds()
	isConstant := start.IsZero() && end.IsZero()
	isLocal := location == time.Local
	if isLocal && isConstant && offset == 0 {
		return t.UTC(), utc, nil
	}
	named := zone{Name: location.String()}
	if isLocal && named.Name == "Local" {
		named.Name = localZoneName()
	}
	if isFixed := isConstant && abbreviation == named.Name; !isFixed && named.Name != "Local" {
		if l, err := named.location(); err == nil {
			if a, o := t.In(l).Zone(); a == abbreviation && o == offset {
				return t.In(l), named, nil
			}
		}
	}
	if !isConstant && !isLocal {
		return t, zone{}, fmt.Errorf("the time zone %q is not that of the time zone database; "+
			"use time.LoadLocation or time.FixedZone", location)
	}
	fixed := zone{Name: abbreviation, IsFixed: true, Offset: offset}
	l, err := fixed.location()
	return t.In(l), fixed, err
}
