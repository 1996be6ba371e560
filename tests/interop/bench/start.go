package main

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func init() {
	workloads = append(workloads, workload{"ready", []row{
		{"single server, from its start to a JetStream response, empty directory, ms", "under 1x"},
		{"single server, from its start to a stored message, after a restart, ms", "under 1x"}}, start})
}

// start times `jetwake serve` or nats-server as a single server, as a test suite starts one. The
// cluster of the run is stopped first. Each figure is the median of eleven starts.
func start(c *cluster) []float64 {
	c.close()
	var fresh, again []float64
	for round := range 11 {
		n := &node{name: fmt.Sprint("single", round), url: freeAddresses(1)[0]}
		n.data = filepath.Join(c.dir, n.name)
		sync := map[system]string{natsAlways: ", sync_interval: always"}[c.system]
		file := filepath.Join(c.dir, n.name+".conf")
		check(os.WriteFile(file, fmt.Appendf(nil, "listen: %q\njetstream { store_dir: %q%s }\n", n.url, n.data, sync), 0o600))
		n.arguments = []string{*serverProgram, "-c", file}
		if c.system == jetwake {
			n.arguments = []string{*jetwakeProgram, "serve", "-c", file}
		}
		c.nodes = append(c.nodes, n)

		fresh = append(fresh, c.timeStart(n, func() error {
			_, err := c.js.AccountInfo(c.ctx)
			return err
		}))
		must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: "S"}))
		must(c.js.Publish(c.ctx, "S", nil))
		c.nc.Close()
		n.stop(syscall.SIGTERM)

		again = append(again, c.timeStart(n, func() error {
			_, err := c.js.Publish(c.ctx, "S", nil, jetstream.WithRetryAttempts(0))
			return err
		}))
		c.close()
	}
	return []float64{middle(fresh), middle(again)}
}

// timeStart runs a server, and returns the milliseconds until a request of a new client succeeds.
func (c *cluster) timeStart(n *node, request func() error) float64 {
	began := time.Now()
	c.run(n)
	for c.nc = nil; ; time.Sleep(200 * time.Microsecond) {
		check(c.ctx.Err())
		if c.nc == nil {
			if c.nc, _ = nats.Connect("nats://" + n.url); c.nc == nil {
				continue
			}
			c.js = must(jetstream.New(c.nc))
		}
		if request() == nil {
			return time.Since(began).Seconds() * 1000
		}
	}
}
