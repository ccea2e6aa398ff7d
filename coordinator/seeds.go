package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"chainmail/internal/dns"
)

// An entry of Config.RetryJoin, a seed, is either an address or a DNS name with one of these
// prefixes. Names are looked up again for each search, because their addresses change as members
// start and restart.
const (
	dnsName = "dns:" // dns:NAME:PORT stands for all addresses of NAME
	srvName = "srv:" // srv:NAME stands for the hosts and ports of NAME's SRV records
)

// CheckSeed returns an error unless text is valid in Config.RetryJoin: host:port, dns:NAME:PORT or
// srv:NAME.
func CheckSeed(text string) error {
	if name, ok := strings.CutPrefix(text, srvName); ok {
		if name == "" || strings.Contains(name, ":") {
			return fmt.Errorf("%q is not srv:NAME; the port comes from the SRV records", text)
		}
		return nil
	}
	host, port, err := net.SplitHostPort(strings.TrimPrefix(text, dnsName))
	number, portErr := strconv.ParseUint(port, 10, 16)
	if err != nil || portErr != nil || host == "" || number == 0 {
		return fmt.Errorf("%q; write host:port, dns:NAME:PORT or srv:NAME", text)
	}
	return nil
}

// isName reports whether a seed needs a DNS lookup.
func isName(seed string) bool {
	return strings.HasPrefix(seed, dnsName) || strings.HasPrefix(seed, srvName)
}

const (
	lookupWait = time.Second // how long a search waits for names whose addresses are not known yet
	lookupTTL  = time.Second // how long the result is cached
)

// lookup resolves one dns: or srv: seed to addresses.
func lookup(ctx context.Context, seed string) (addrs []string, err error) {
	if name, ok := strings.CutPrefix(seed, srvName); ok {
		_, records, err := net.DefaultResolver.LookupSRV(ctx, "", "", name)
		for _, r := range records {
			addrs = append(addrs, net.JoinHostPort(strings.TrimSuffix(r.Target, "."), fmt.Sprint(r.Port)))
		}
		return addrs, err
	}
	host, port, err := net.SplitHostPort(strings.TrimPrefix(seed, dnsName))
	if err != nil {
		return nil, err
	}
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	for _, ip := range ips {
		addrs = append(addrs, net.JoinHostPort(ip, port))
	}
	return addrs, err
}

// Resolve resolves seeds, in the syntax of Config.RetryJoin, to addresses. If some lookups fail,
// it returns an error that names them, along with the addresses of the other seeds.
func Resolve(ctx context.Context, seeds []string) (addrs []string, err error) {
	s, err := resolve(ctx, lookup, seeds)
	return s.addrs, err
}

// seeds is the result of resolving Config.RetryJoin.
type seeds struct {
	addrs       []string
	diagnostics []string // the result of each DNS lookup, and what is wrong with an address
	at          time.Time
}

func resolve(ctx context.Context, lookup dns.LookupFunc, list []string) (seeds, error) {
	ctx, done := context.WithTimeout(ctx, lookupWait)
	defer done()
	found := make([][]string, len(list))
	errs := make([]error, len(list))
	var wg sync.WaitGroup
	for i, seed := range list {
		if !isName(seed) {
			found[i] = []string{seed}
			continue
		}
		wg.Go(func() { found[i], errs[i] = lookup(ctx, seed) })
	}
	wg.Wait()
	s := seeds{at: time.Now()}
	for i, seed := range list {
		found[i] = slices.Sorted(slices.Values(found[i])) // name servers change the order all the time
		s.addrs = append(s.addrs, found[i]...)
		if errs[i] != nil {
			errs[i] = fmt.Errorf("%s cannot be looked up: %w", seed, errs[i])
			s.diagnostics = append(s.diagnostics, errs[i].Error())
		} else if isName(seed) {
			s.diagnostics = append(s.diagnostics, seed+" resolves to "+cmp.Or(strings.Join(found[i], ", "), "nothing"))
		}
	}
	return s, errors.Join(errs...)
}

// awaitAddresses resolves seeds. While it has no address, it waits for slow lookups until ctx ends.
func (c *discovery) awaitAddresses(ctx context.Context, list []string) ([]string, error) {
	for {
		s, err := resolve(ctx, c.lookups.Lookup, list)
		if len(s.addrs) > 0 || !errors.Is(err, dns.ErrPending) || ctx.Err() != nil {
			return s.addrs, err
		}
	}
}

// seeds resolves Config.RetryJoin, or returns the cached result. If a lookup fails, the result
// also includes the previously resolved addresses.
func (c *discovery) seeds(ctx context.Context) (seeds, error) {
	last := c.resolved.Load()
	if time.Since(last.at) < lookupTTL || !slices.ContainsFunc(c.cfg.RetryJoin, isName) {
		return *last, nil
	}
	s, err := resolve(ctx, c.lookups.Lookup, c.cfg.RetryJoin)
	if err != nil {
		s.addrs = unique(append(s.addrs, last.addrs...))
		return s, err
	}
	c.resolved.Store(&s)
	return s, nil
}
