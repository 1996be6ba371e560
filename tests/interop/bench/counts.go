package main

import (
	"bytes"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
)

const countsHeader = "\n| workload | system | wake-ups | system calls | fsyncs | processor time, µs |\n|---|---|---|---|---|---|\n"

// counted runs work. With -counts, it records what the three nodes together have spent on each of its
// operations. Counting slows system calls down, so take the speed from a run without it.
func (c *cluster) counted(operations int, work func()) {
	if !*counts {
		work()
		return
	}
	var pids []string
	for _, n := range c.nodes {
		pids = append(pids, strconv.Itoa(n.process.Process.Pid))
	}
	const calls, fsync, fdatasync = "raw_syscalls:sys_enter", "syscalls:sys_enter_fsync", "syscalls:sys_enter_fdatasync"
	// perf counts for as long as cat runs.
	perf := exec.CommandContext(c.ctx, "perf", "stat", "-x,", "-p", strings.Join(pids, ","),
		"-e", calls, "-e", fsync, "-e", fdatasync, "-e", "task-clock", "--", "cat")
	var report bytes.Buffer
	perf.Stderr = &report
	input, output := must(perf.StdinPipe()), must(perf.StdoutPipe())
	check(perf.Start())
	// The read shows whether perf has failed.
	_, _ = input.Write([]byte{0})
	if _, err := output.Read([]byte{0}); err != nil {
		panic(fmt.Sprint("perf cannot count: ", perf.Wait(), ": ", &report))
	}
	before := c.wakeUps()
	work()
	wakeUps := c.wakeUps() - before
	check(input.Close())
	check(perf.Wait())
	total := map[string]float64{}
	for line := range strings.Lines(report.String()) {
		if fields := strings.Split(line, ","); len(fields) > 2 {
			total[fields[2]] = must(strconv.ParseFloat(fields[0], 64))
		}
	}
	for _, count := range []float64{wakeUps, total[calls], total[fsync] + total[fdatasync], 1000 * total["task-clock"]} {
		c.counts = append(c.counts, count/float64(operations))
	}
}

// wakeUps is the number of times that a thread of a node has slept, which includes the waits within an fsync.
func (c *cluster) wakeUps() (count float64) {
	for _, n := range c.nodes {
		for _, task := range n.tasks() {
			count += counter(task+"/status", "voluntary_ctxt_switches")
		}
	}
	return count
}
