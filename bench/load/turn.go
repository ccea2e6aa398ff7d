package load

import (
	crand "crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"
)

// Turn is a short load on a key-value store. With neither InFlight nor PerSecond, it makes no calls.
type Turn struct {
	IsHTTP     bool
	Choice     Choice
	Writes     float64 // the fraction of the calls that are puts
	ValueBytes int
	InFlight   int
	PerSecond  int
	Length     time.Duration
}

// Choice says how a call chooses its key.
type Choice uint8

const (
	Uniform Choice = iota // among the stored keys
	Skewed                // among the stored keys, by Zipf's law with the exponent 0.99
	Fresh                 // a key that does not exist yet
)

// Caller is one interface of a key-value store. It is safe for concurrent use.
type Caller interface {
	Put(key string, value []byte) error
	// Get returns an error if the key does not exist.
	Get(key string) error
}

// Store is a running cluster that contains Key(0) to Key(Keys-1).
type Store struct {
	Go, HTTP Caller
	Keys     int
	PIDs     []int // of its servers

	freshKeys atomic.Int64
	zipfRank  func(*rand.Rand) int // nil until a turn needs it
}

// Key returns the name of a key.
func Key(i int) string { return fmt.Sprintf("key%09d", i) }

// Serve reads turns as JSON until in ends. It runs each, and writes its values: "rate" in calls per
// second, and "processor" in microseconds of all servers for each call, or for each second without calls.
func (s *Store) Serve(in io.Reader, out io.Writer) error {
	for turns := json.NewDecoder(in); ; {
		var t Turn
		if err := turns.Decode(&t); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		values, err := s.run(t)
		if err != nil {
			return err
		}
		if err := json.NewEncoder(out).Encode(values); err != nil {
			return err
		}
	}
}

func (s *Store) run(t Turn) (values map[string]float64, err error) {
	call := s.callOf(t)
	before := s.processorTime()
	began := time.Now()
	var calls float64
	switch {
	case t.InFlight > 0:
		var r Result
		r, err = Closed(t.InFlight, 0, t.Length, func(_ int, r *rand.Rand) error { return call(r) })
		calls = float64(r.Calls)
	case t.PerSecond > 0:
		steady := StartSteady(time.Second/time.Duration(t.PerSecond), func(int) error {
			return call(rand.New(rand.NewPCG(rand.Uint64(), 0)))
		})
		time.Sleep(t.Length)
		steady.Stop()
		var seen Histogram
		seen, err = steady.Take()
		calls = float64(seen.Count())
	default:
		time.Sleep(t.Length)
		calls = time.Since(began).Seconds()
	}
	rate := calls / time.Since(began).Seconds()
	used := s.processorTime() - before
	return map[string]float64{"rate": rate, "processor": float64(used.Microseconds()) / calls}, err
}

// callOf returns a function that makes one call of a turn.
func (s *Store) callOf(t Turn) func(*rand.Rand) error {
	caller := s.Go
	if t.IsHTTP {
		caller = s.HTTP
	}
	choose := s.chooserOf(t.Choice)
	return func(r *rand.Rand) error {
		key := Key(choose(r))
		if r.Float64() >= t.Writes {
			return caller.Get(key)
		}
		return caller.Put(key, RandomBytes(t.ValueBytes))
	}
}

func (s *Store) chooserOf(c Choice) func(*rand.Rand) int {
	switch c {
	case Fresh:
		return func(*rand.Rand) int { return s.Keys + int(s.freshKeys.Add(1)) }
	case Skewed:
		const prime = 611_953 // scatters the hot keys, which an ordered store would otherwise keep on few pages
		if s.zipfRank == nil {
			s.zipfRank = Zipf(s.Keys, 0.99)
		}
		return func(r *rand.Rand) int { return s.zipfRank(r) * prime % s.Keys }
	}
	return func(r *rand.Rand) int { return r.IntN(s.Keys) }
}

// processorTime returns the time for which the threads of the servers have run. It needs Linux. The
// hundredths of a second in /proc/PID/stat are too coarse for idle servers.
func (s *Store) processorTime() (sum time.Duration) {
	for _, pid := range s.PIDs {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
		for _, file := range threads {
			text, _ := os.ReadFile(file) // the thread may have ended
			var ran time.Duration
			fmt.Sscan(string(text), &ran)
			sum += ran
		}
	}
	return sum
}

// RandomBytes returns a value that cannot be compressed.
func RandomBytes(n int) []byte {
	value := make([]byte, n)
	crand.Read(value)
	return value
}

// Zipf returns a function that draws the rank of a key by Zipf's law. rand.Zipf needs an exponent above 1.
func Zipf(keys int, exponent float64) func(*rand.Rand) int {
	cumulative := make([]float64, keys)
	total := 0.0
	for i := range cumulative {
		total += math.Pow(float64(i+1), -exponent)
		cumulative[i] = total
	}
	return func(r *rand.Rand) int {
		rank, _ := slices.BinarySearch(cumulative, r.Float64()*total)
		return rank
	}
}
