// Bench measures jetwake beside nats-server with the same nats.go client, and prints a table of
// medians. Every run starts a new cluster of three on loopback, and the systems take turns.
// tests/benches/jetstream.sh builds the programs and runs it. It reads /proc, so it needs Linux.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

var (
	jetwakeProgram  = flag.String("jetwake", "jetwake", "the jetwake program")
	baselineProgram = flag.String("baseline", "", "another jetwake program to compare with")
	counts          = flag.Bool("counts", false, "also count wake-ups, system calls and fsyncs per operation; needs perf, and access to tracepoints")
	serverProgram   = flag.String("nats-server", "nats-server", "the nats-server program")
	filter          = flag.String("run", "", "a regular expression that selects workloads by name")
	systemFilter    = flag.String("systems", "", "a regular expression that selects among jetwake, baseline, always, default, kafka-flush and kafka-default")
	kafkaClasspath  = flag.String("kafka", "", "a file with Kafka's class path, to include it in the workload batched")
	threads         = flag.Bool("threads", false, "also print the processor time of jetwake's busiest thread")
	runs            = flag.Int("runs", 3, "runs of each workload on each system")
	scale           = flag.Float64("scale", 1, "a factor for the number of messages and streams")
	parent          = flag.String("dir", os.TempDir(), "a directory on the disk to measure")
	timeout         = flag.Duration("timeout", 15*time.Minute, "the time limit of one run")
	list            = flag.Bool("list", false, "list the workloads and exit")
	countLosses     = flag.Bool("jepsen", false, "count lost messages under faults instead of measuring speed")
)

const someFailed = "some runs failed, and are not in the medians"

// A workload produces one figure for each of its rows.
type workload struct {
	name string
	rows []row
	run  func(*cluster) []float64
}

type row struct{ what, target string }

func main() {
	log.SetFlags(log.Ltime)
	flag.Parse()
	if *countLosses {
		jepsen()
		return
	}
	chosen := slices.DeleteFunc(workloads, func(w workload) bool { return !matches(*filter, w.name) })
	if len(chosen) == 0 || flag.NArg() > 0 || *runs < 1 || !(*scale > 0) {
		log.Fatal("expected only flags, a -run that matches a workload of -list, and positive -runs and -scale")
	}
	if *printsTables {
		if *filter != "" || *scale != 1 || *fsyncDelay > 0 || *roundTrip > 0 {
			log.Fatal("-tables sets -run, -scale, -fsync and -round-trip itself")
		}
		if !printTables() {
			log.Fatal(someFailed)
		}
		return
	}
	if *list {
		for _, w := range chosen {
			fmt.Printf("%-14s %s\n", w.name, w.rows[0].what)
		}
		return
	}
	var table strings.Builder
	table.WriteString("| work | jetwake | nats-server, `sync_interval: always` | ratio | nats-server, default | ratio | target |\n" +
		"|---|---|---|---|---|---|---|\n")
	var besideKafka, besideBaseline, threadTable, countTable string
	failed := false
	for _, w := range chosen {
		result := compare(w, systems)
		results, counted := result.figures, result.counts
		failed = failed || result.failed
		for place, r := range w.rows {
			own := median(results[jetwake], place)
			table.WriteString(tableRow(append(result.besideNats(r, place), r.target)...))
			before := median(results[baseline], place)
			besideBaseline += tableRow(r.what, format(own), format(before), format(own/before))
		}
		for _, s := range systems {
			if all := counted[s]; all != nil {
				cells := []string{w.name, string(s)}
				for place := range all[0] {
					cells = append(cells, format(median(all, place)))
				}
				countTable += tableRow(cells...)
			}
		}
		if own, flush, usual := median(results[jetwake], 0), median(results[kafkaFlush], 0), median(results[kafkaDefault], 0); flush > 0 || usual > 0 {
			besideKafka = "\n| work | jetwake | Kafka, `flush.messages=1` | ratio | Kafka, default | ratio |\n|---|---|---|---|---|---|\n" +
				tableRow(w.rows[0].what, format(own), format(flush), format(own/flush), format(usual), format(own/usual))
		}
		for _, s := range []system{jetwake, baseline} {
			if all, at := results[s], len(w.rows); *threads && len(all) > 0 {
				threadTable += tableRow(w.name, string(s), format(median(all, at)), format(median(all, at+1)), format(median(all, at+2)))
			}
		}
	}
	fmt.Printf("Medians of %d runs at scale %v, with 3 replicas. A ratio is jetwake over its peer.\n\n%s", *runs, *scale, table.String()+besideKafka)
	if *baselineProgram != "" {
		fmt.Print("\n| work | jetwake | baseline | ratio |\n|---|---|---|---|\n", besideBaseline)
	}
	if *counts {
		fmt.Print(countsHeader, countTable)
	}
	if *threads {
		fmt.Print("\n| workload | system | busiest thread, s | % of its process | all nodes, s |\n|---|---|---|---|---|\n", threadTable)
	}
	if failed {
		log.Fatal(someFailed)
	}
}

// A comparison holds the figures and the counts of each run of one workload.
type comparison struct {
	figures, counts map[system][][]float64
	failed          bool
}

// compare runs a workload on those of the systems that the flags allow, in turns.
func compare(w workload, among []system) comparison {
	result := comparison{figures: map[system][][]float64{}, counts: map[system][][]float64{}}
	for round := range *runs {
		for turn := range among {
			// Each round starts with another system.
			s := among[(round+turn)%len(among)]
			if !matches(*systemFilter, string(s)) || s == baseline && *baselineProgram == "" || s.isKafka() && (*kafkaClasspath == "" || w.name != kafkaWorkload) {
				continue
			}
			figures, err := measure(s, func(c *cluster) []float64 {
				if s.isKafka() {
					return produce(c)
				}
				figures := append(w.run(c), c.busiestThread()...)
				if c.counts != nil {
					result.counts[s] = append(result.counts[s], c.counts)
				}
				return figures
			})
			if err != nil {
				log.Printf("%s on %s FAILED: %v", w.name, s, err)
				result.failed = true
				continue
			}
			log.Printf("%s on %s: %.2f", w.name, s, figures[:len(w.rows)])
			result.figures[s] = append(result.figures[s], figures)
		}
	}
	return result
}

// besideNats returns the cells of a row: its name, jetwake's median, and each nats-server's with the ratio.
func (c comparison) besideNats(r row, place int) []string {
	own, always, usual := median(c.figures[jetwake], place), median(c.figures[natsAlways], place), median(c.figures[natsDefault], place)
	return []string{r.what, format(own), format(always), format(own / always), format(usual), format(own / usual)}
}

func tableRow(cells ...string) string { return "| " + strings.Join(cells, " | ") + " |\n" }

func matches(pattern, name string) bool {
	matched, err := regexp.MatchString(pattern, name)
	if err != nil {
		log.Fatal(err)
	}
	return matched
}

// measure runs a workload once. After a failure it keeps the logs, and names their directory.
func measure(s system, run func(*cluster) []float64) (figures []float64, err error) {
	dir, err := os.MkdirTemp(*parent, "jetwake-bench-")
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	c := &cluster{system: s, dir: dir, ctx: ctx, program: *jetwakeProgram}
	if s == baseline {
		c.system, c.program = jetwake, *baselineProgram
	}
	defer func() {
		c.close()
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%v; the logs are in %s", cause, dir)
		} else {
			err = os.RemoveAll(dir)
		}
	}()
	c.start()
	return run(c), nil
}

func median(results [][]float64, place int) float64 {
	var figures []float64
	for _, result := range results {
		figures = append(figures, result[place])
	}
	return middle(figures)
}

func middle(figures []float64) float64 {
	if len(figures) == 0 {
		return math.NaN()
	}
	slices.Sort(figures)
	return (figures[len(figures)/2] + figures[(len(figures)-1)/2]) / 2
}

func format(figure float64) string {
	switch {
	case math.IsNaN(figure) || math.IsInf(figure, 0):
		return "-"
	case figure >= 100:
		return strconv.FormatFloat(figure, 'f', 0, 64)
	default:
		return strconv.FormatFloat(figure, 'f', 2, 64)
	}
}

// scaled applies -scale to a count.
func scaled(count int) int { return max(1, int(float64(count)**scale)) }

// check and must end the run on an error; measure reports it.
func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
