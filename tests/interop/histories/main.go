// Command histories runs nats.go clients against three jetwake servers while it disturbs them, and
// checks with Porcupine that the operations on a bucket are linearizable. See docs/testing.md.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

var (
	program   = flag.String("jetwake", "jetwake", "the `program` to test")
	directory = flag.String("dir", "", "an empty `directory` for data and logs (default: a temporary one)")
	faultList = flag.String("faults", "kill,pause,partition,restart,lameduck,stepdown", "the faults, which take turns")
	rounds    = flag.Int("rounds", 3, "the number of times that each fault occurs")
	firstPort = flag.Int("port", 7400, "the first of twelve free loopback ports")
	seed      = flag.Uint64("seed", 1, "the seed of the choices")
)

const (
	clientsPerServer = 2
	// The undisturbed time before each fault, and after the last.
	calm = 1500 * time.Millisecond
	// The longest search for the linearization of one key.
	searchLimit = 2 * time.Minute
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func main() {
	flag.Parse()
	if *directory == "" {
		*directory = must(os.MkdirTemp("", "histories"))
	}
	var selected []fault
	arePlanned := true
	for name := range strings.SplitSeq(*faultList, ",") {
		fault, isKnown := faults[name]
		if !isKnown {
			log.Fatalf("-faults: there is no fault %q", name)
		}
		selected, arePlanned = append(selected, fault), arePlanned && fault.isPlanned
	}
	clients := record(selected)
	isLinearizable := linearizes(clients)
	var failures []string
	for _, client := range clients {
		failures = append(failures, client.failures...)
	}
	fmt.Printf("%d requests to running servers failed\n", len(failures))
	isInvisible := !arePlanned || len(failures) == 0
	if !isInvisible {
		fmt.Println(strings.Join(failures[:min(len(failures), 20)], "\n"))
	}
	if !isLinearizable || !isInvisible {
		log.Fatalf("the logs are in %s", *directory)
	}
}

// record runs the clients during the faults.
func record(selected []fault) (clients []*client) {
	servers := newCluster(*directory)
	defer servers.close()
	servers.start()
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for number := range clientsPerServer * len(servers.all) {
		client := newClient(number, servers.all[number%len(servers.all)])
		clients = append(clients, client)
		running.Go(func() { client.run(ctx) })
	}
	random := rand.New(rand.NewPCG(*seed, 0))
	for range *rounds {
		for _, fault := range selected {
			time.Sleep(calm)
			victim := servers.leader()
			if random.IntN(4) == 0 {
				victim = servers.all[random.IntN(len(servers.all))]
			}
			fault.cause(servers, victim, time.Second+time.Duration(random.Int64N(int64(4*time.Second))))
		}
	}
	time.Sleep(calm)
	stop()
	running.Wait()
	return clients
}

// linearizes checks the history of each key, and draws those that it rejects.
func linearizes(clients []*client) bool {
	histories, counts := map[string][]porcupine.Operation{}, map[string]int{}
	for _, client := range clients {
		for _, op := range client.history {
			histories[op.key] = append(histories[op.key], op.forPorcupine(client.number))
			counts[op.kind+" "+string(op.outcome)]++
		}
	}
	fmt.Println(counts)
	accepted := 0
	for key, history := range histories {
		result, details := porcupine.CheckOperationsVerbose(model, withEnd(history), searchLimit)
		if result == porcupine.Ok {
			accepted++
			continue
		}
		page := filepath.Join(*directory, key+".html")
		check(porcupine.VisualizePath(model, details, page))
		fmt.Printf("%s: %s, see %s\n", key, result, page)
		printObstacle(history, details.PartialLinearizations()[0])
	}
	fmt.Printf("%d of %d keys are linearizable\n", accepted, len(histories))
	for _, required := range []string{"get done", "create done", "update done", "update refused", "delete done", "purge done"} {
		if counts[required] == 0 {
			fmt.Printf("the history has no %q\n", required)
			return false
		}
	}
	return accepted == len(histories)
}

// printObstacle prints the end of the longest linearization, and the operations that cannot follow it.
func printObstacle(history []porcupine.Operation, orders [][]int) {
	if len(orders) == 0 {
		return
	}
	longest := slices.MaxFunc(orders, func(one, other []int) int { return len(one) - len(other) })
	var rest []operation
	for at, op := range history {
		if !slices.Contains(longest, at) && op.Return < int64(never) {
			rest = append(rest, op.Input.(operation))
		}
	}
	slices.SortFunc(rest, func(one, other operation) int { return cmp.Compare(one.called, other.called) })
	for _, at := range longest[max(len(longest)-4, 0):] {
		fmt.Println("  after", history[at].Input)
	}
	for _, op := range rest[:min(len(rest), 3)] {
		fmt.Println("  stuck", op)
	}
}
