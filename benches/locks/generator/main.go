// The load generator of benches/locks/run. Each client has its own connection and session, and takes and releases a
// lock without a pause.
//
// For each line on standard input it prints one line of JSON: the counts since the previous line. It stops at the end of
// the input, at the first error, or when two clients hold one lock.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"runtime/debug"
	"sort"
	"sync"
	"sync/atomic"
	"time"
)

// A mutex is one client's handle of a lock.
type mutex interface {
	Lock() error
	Unlock() error
}

// A lockState is what the clients of one lock share.
type lockState struct {
	// The client that is between its grant and its release, or 0.
	holder atomic.Int64
	// The client that had the previous grant.
	previous atomic.Int64
}

// A tally collects the cycles of one interval.
type tally struct {
	sync.Mutex
	handOvers int
	latencies []time.Duration
}

func (t *tally) add(latency time.Duration, isHandOver bool) {
	t.Lock()
	defer t.Unlock()
	t.latencies = append(t.latencies, latency)
	if isHandOver {
		t.handOvers++
	}
}

// take ends the interval.
func (t *tally) take() map[string]int64 {
	t.Lock()
	latencies, handOvers := t.latencies, t.handOvers
	t.latencies, t.handOvers = nil, 0
	t.Unlock()
	report := map[string]int64{"cycles": int64(len(latencies)), "hand_overs": int64(handOvers)}
	if len(latencies) > 0 {
		sort.Slice(latencies, func(a, b int) bool { return latencies[a] < latencies[b] })
		report["p50_us"] = latencies[len(latencies)/2].Microseconds()
		report["p99_us"] = latencies[len(latencies)*99/100].Microseconds()
	}
	return report
}

func cycle(client int64, lock mutex, state *lockState, counts *tally) {
	for {
		started := time.Now()
		if err := lock.Lock(); err != nil {
			log.Fatalf("client %d: lock: %v", client, err)
		}
		if other := state.holder.Swap(client); other != 0 {
			log.Fatalf("clients %d and %d hold one lock", other, client)
		}
		isHandOver := state.previous.Swap(client) != client
		state.holder.Store(0)
		if err := lock.Unlock(); err != nil {
			log.Fatalf("client %d: unlock: %v", client, err)
		}
		counts.add(time.Since(started), isHandOver)
	}
}

func main() {
	system := flag.String("system", "", "carousel, etcd or zookeeper")
	address := flag.String("address", "", "HOST:PORT of a server")
	clients := flag.Int("clients", 32, "number of clients")
	locks := flag.Int("locks", 32, "number of locks")
	prefix := flag.String("prefix", "lock", "start of the locks' names")
	flag.Parse()
	connect, isKnown := systems[*system]
	if !isKnown || *address == "" || *clients < 1 || *locks < 1 {
		flag.Usage()
		os.Exit(2)
	}
	// The heap is small, so the default would collect it many times a second.
	debug.SetGCPercent(800)

	var counts tally
	states := make([]lockState, *locks)
	for client := 0; client < *clients; client++ {
		lock, err := connect(*address, fmt.Sprintf("%s-%d", *prefix, client%*locks))
		if err != nil {
			log.Fatalf("connecting to %s: %v", *address, err)
		}
		go cycle(int64(client+1), lock, &states[client%*locks], &counts)
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if err := json.NewEncoder(os.Stdout).Encode(counts.take()); err != nil {
			log.Fatal(err)
		}
	}
}
