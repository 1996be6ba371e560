package main

import (
	"fmt"
	"slices"
)

// A result is one case on both servers.
type result struct {
	testCase
	reference, candidate *trial
}

// The fewest logins of a whole run that nats-server must admit, and the fewest that it must refuse.
const fewestLogins = 200

type tally struct{ cases, failed, observations, admitted, refused int }

func (sum *tally) add(r result, hasFailed bool) {
	sum.cases++
	sum.observations += len(r.reference.labels)
	sum.admitted += r.reference.admitted
	sum.refused += r.reference.refused
	if hasFailed {
		sum.failed++
	}
}

func (sum *tally) print(name string) {
	fmt.Printf("%-10s %4d cases, %d failed; %d observations, %d logins admitted, %d refused\n",
		name, sum.cases, sum.failed, sum.observations, sum.admitted, sum.refused)
}

// report prints the differences and the counts, and returns whether the run has passed.
func report(results []result) bool {
	var groups []string
	tallies, total := map[string]*tally{}, &tally{}
	for _, r := range results {
		problems := r.problems()
		if len(problems) > 0 {
			fmt.Printf("FAILED with seed %d: %s\n", *seed, r.name())
			for _, problem := range problems {
				fmt.Println("   ", problem)
			}
		} else if *isVerbose {
			fmt.Println("agreed:", r.name())
			for _, label := range r.reference.labels {
				fmt.Printf("    %s: %q\n", label, r.reference.observations[label])
			}
		}
		if len(problems) > 0 || *isVerbose {
			for _, rule := range r.reference.amendments {
				fmt.Println("    nats-server's observations are amended by the rule that", rule)
			}
		}
		if tallies[r.group] == nil {
			groups, tallies[r.group] = append(groups, r.group), &tally{}
		}
		tallies[r.group].add(r, len(problems) > 0)
		total.add(r, len(problems) > 0)
	}
	for _, group := range groups {
		tallies[group].print(group)
	}
	total.print("total")
	if *filter == "" && min(total.admitted, total.refused) < fewestLogins {
		fmt.Printf("FAILED: expected at least %d admitted and %[1]d refused logins\n", fewestLogins)
		return false
	}
	return total.failed == 0
}

func (r result) problems() (problems []string) {
	for _, t := range []*trial{r.reference, r.candidate} {
		for _, failure := range t.failures {
			problems = append(problems, t.server.name+": "+failure)
		}
	}
	for _, label := range r.reference.labels {
		expected := r.reference.observations[label]
		actual, isObserved := r.candidate.observations[label]
		if isObserved && !slices.Equal(expected, actual) {
			problems = append(problems, fmt.Sprintf("%s: only nats-server %q, only jetwake %q",
				label, without(expected, actual), without(actual, expected)))
		}
	}
	// After a difference, such as a refused login, the further steps are expected to differ.
	if len(problems) == 0 && !slices.Equal(r.reference.labels, r.candidate.labels) {
		problems = append(problems, fmt.Sprintf("steps: nats-server %q, jetwake %q", r.reference.labels, r.candidate.labels))
	}
	return problems
}

// without removes one event for each of the others that is equal to it.
func without(events, others []string) []string {
	rest := slices.Clone(events)
	for _, other := range others {
		if place := slices.Index(rest, other); place >= 0 {
			rest = slices.Delete(rest, place, place+1)
		}
	}
	return rest
}
