package host

import (
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"

	"chainmail/coordinator/membership"
)

// indexSampleTexts are the strings in the sample states of indexes. They have what functions tend to
// normalize. The Raft log has hashes of the results, so a change here or in fillSample rebuilds indexes.
var indexSampleTexts = []string{"Sample.7+a@Example.org", " Zoë  O'Neil-07@Example.org/ "}

// sampleIndexes returns the samples of each index of d, for the fields on which its values depend.
func (d *Type) sampleIndexes() (samples []membership.Sample) {
	for _, index := range d.indexes {
		// If the function fails for the zero state, each field for which it succeeds counts.
		ofZero, zeroErr := d.hashValues(index, nil)
		for _, f := range d.plan {
			hash, err := d.hashValues(index, []field{f})
			if err == nil && (zeroErr != nil || hash != ofZero) { // a function need not accept the samples
				samples = append(samples, membership.Sample{Type: d.Name, Index: index.Name,
					Schema: d.SchemaVersion, Field: f.name, Hash: hash})
			}
		}
	}
	return samples
}

// hashValues returns a hash of the values of an index for the sample states that have only the given fields.
func (d *Type) hashValues(index *Index, fields []field) (uint64, error) {
	hash := fnv.New64a()
	err := try(func() error {
		for _, text := range indexSampleTexts {
			st, _, err := d.loadAndMigrate(d.anyKey(), d.samplePages(d.SchemaVersion, fields, text))
			if err != nil {
				return err
			}
			fmt.Fprintf(hash, "%x\n", index.distinctValues(st))
		}
		return nil
	})
	return hash.Sum64(), err
}

// definitions numbers the types, because one executable may have several programs, as that of a test does.
var definitions atomic.Uint32

// Code returns the membership.Member.Code of the program that has the given types.
func Code(types []*Type) (code uint32) {
	for _, d := range types {
		if d.NeedsTrial() {
			code += executableSum() + d.number
		}
	}
	return code
}

var executableSum = sync.OnceValue(func() uint32 {
	path, _ := os.Executable() // Open fails then
	f, _ := os.Open(path)      // and so does Copy
	defer f.Close()
	sum := crc32.NewIEEE()
	if _, err := io.Copy(sum, f); err != nil {
		return rand.Uint32() // each start counts as another program
	}
	return sum.Sum32()
})
