package main

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"
)

var printsTables = flag.Bool("tables", false, "print the main tables of docs/performance.md, each with its own workloads, scales and delays")

// A profile is one table: the delays that all systems get, and its workloads.
type profile struct {
	title            string
	fsync, roundTrip time.Duration
	parts            []part
}

// A part's scale keeps each of its runs to a few seconds.
type part struct {
	workload string
	scale    float64
	systems  []system
}

var (
	withAlways    = []system{jetwake, baseline, natsAlways, natsDefault}
	withoutAlways = []system{jetwake, baseline, natsDefault}
)

var profiles = []profile{
	{"Three servers on one machine", 0, 0, []part{
		{"failover", 1, []system{jetwake, natsDefault}},
		{"batched", 0.25, withAlways},
		{"publish-128", 0.25, withAlways},
		{"pull-128", 0.25, withoutAlways},
		{"kv-32", 0.2, withoutAlways},
		{"put-32", 0.15, withAlways},
		{"object", 0.25, withAlways},
		{"latency", 0.4, withAlways},
		{"after-bulk", 0.5, withoutAlways},
		{"publish-64", 0.3, withAlways},
		{"worker", 0.3, withAlways},
		{"workers-16", 0.4, withoutAlways},
		{"delivery", 0.2, withAlways},
		{"core", 0.25, withoutAlways}}},
	{"A cloud disk: an fsync of 2 ms, and a round trip of 1 ms", 2 * time.Millisecond, time.Millisecond, []part{
		{"publish-128", 0.1, withAlways},
		{"latency", 0.06, withAlways},
		{"delivery", 0.1, withoutAlways}}},
	{"Across regions: a round trip of 30 ms", 0, 30 * time.Millisecond, []part{
		{"publish-16k", 0.1, withoutAlways},
		{"latency", 0.01, withoutAlways}}},
	{"A single server", 0, 0, []part{{"single", 0.25, withAlways}}},
}

// printTables measures every profile. It returns whether all runs succeeded.
func printTables() bool {
	start, succeeded := time.Now(), true
	for _, p := range profiles {
		*fsyncDelay, *roundTrip = p.fsync, p.roundTrip
		var table strings.Builder
		table.WriteString("| work | jetwake | nats-server, `sync_interval: always` | ratio | nats-server, default | ratio | ratio to -baseline |\n" +
			"|---|--:|--:|--:|--:|--:|--:|\n")
		for _, part := range p.parts {
			*scale = part.scale
			w := workloads[slices.IndexFunc(workloads, func(w workload) bool { return w.name == part.workload })]
			result := compare(w, part.systems)
			succeeded = succeeded && !result.failed
			for place, r := range w.rows {
				own, before := median(result.figures[jetwake], place), median(result.figures[baseline], place)
				table.WriteString(tableRow(append(result.besideNats(r, place), format(own/before))...))
			}
		}
		fmt.Printf("## %s\n\n%s\n", p.title, table.String())
	}
	fmt.Printf("Medians of %d runs, which took %v. A ratio is jetwake over its peer.\n", *runs, time.Since(start).Round(time.Second))
	return succeeded
}
