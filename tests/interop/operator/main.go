// Command operator runs the same cases against nats-server and jetwake in operator mode, prints what
// they do differently, and fails if there is any such thing. deliberate.go names the intended differences.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"sync"
	"time"
)

var (
	referenceProgram = flag.String("nats-server", "nats-server", "the nats-server `program`")
	jetwakeProgram   = flag.String("jetwake", "jetwake", "the jetwake `program`")
	seed             = flag.Uint64("seed", 1, "the seed of the keys and of the random combinations")
	rounds           = flag.Int("rounds", 200, "the number of logins with a random combination of claims")
	filter           = flag.String("run", "", "a regular `expression` that selects cases by name")
	isVerbose        = flag.Bool("verbose", false, "also print the observations on which the servers agree")
	isSelfTest       = flag.Bool("self-test", false, "run nats-server in place of jetwake, to show that the cases are deterministic")
)

const (
	concurrentCases = 24
	// The longest wait for something that must happen. A run without differences never waits this long.
	patience = 20 * time.Second
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	log.SetFlags(0)
	// The servers share the processors with this program, and its heap is small.
	debug.SetGCPercent(800)
	flag.Parse()
	selection, err := regexp.Compile(*filter)
	if err != nil || flag.NArg() > 0 || *rounds < 0 {
		log.Fatal("expected only flags, a valid -run, and -rounds of at least 0")
	}
	// The cases that wait for a time come first, so that the others run meanwhile.
	cases := slices.Concat(expiryCases(), jetStreamCases(), updateCases(), importCases(), calloutCases(),
		deploymentCases(), startCases(), settingCases(), deliberateCases(), loginCases(), randomLoginCases())
	cases = slices.DeleteFunc(cases, func(c testCase) bool { return !selection.MatchString(c.name()) })
	if len(cases) == 0 {
		log.Fatal("-run matches no case")
	}
	directory := must(os.MkdirTemp("", "jetwake-operator-"))
	results, err := runAll(cases, directory)
	if err != nil {
		log.Fatalf("%v; the logs are in %s", err, directory)
	}
	if !report(results) {
		log.Fatalf("the logs are in %s", directory)
	}
	check(os.RemoveAll(directory))
}

// runAll starts both servers for each deployment that a case needs, and runs the cases.
func runAll(cases []testCase, directory string) ([]result, error) {
	references, candidates := map[*deployment]*server{}, map[*deployment]*server{}
	for _, c := range cases {
		if references[c.deployment] != nil {
			continue
		}
		for _, isCandidate := range []bool{false, true} {
			s, err := startServer(c.deployment, isCandidate, directory)
			if err != nil {
				return nil, fmt.Errorf("deployment %s: %w", c.deployment.name, err)
			}
			defer s.stop()
			if isCandidate {
				candidates[c.deployment] = s
			} else {
				references[c.deployment] = s
			}
		}
	}
	results, slots := make([]result, len(cases)), make(chan struct{}, concurrentCases)
	var group sync.WaitGroup
	for place, c := range cases {
		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			reference := runTrial(c, references[c.deployment], nil)
			results[place] = result{c, reference, runTrial(c, candidates[c.deployment], reference)}
		})
	}
	group.Wait()
	return results, nil
}
