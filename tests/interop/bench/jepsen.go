package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// A scenario is a schedule of faults after one finding of Jepsen's report on nats-server 2.12.1.
// Each starts with all nodes running and 1,000 messages on their disks, and ends with all running.
type scenario struct {
	name, what string
	play       func(*history)
}

var scenarios = []scenario{
	{"kills", "Repeated `kill -9` (#6888)", func(h *history) {
		for range 10 {
			victims := slices.Clone(h.nodes)
			rand.Shuffle(3, func(i, j int) { victims[i], victims[j] = victims[j], victims[i] })
			victims = victims[:1+rand.IntN(3)]
			h.publishUntil(100, func() { kill(victims...) })
			h.restart(victims...)
		}
	}},
	{"message-bits", "A flipped bit in one node's message files (#7549)", func(h *history) {
		h.damageOne(func(n *node) {
			kill(n)
			// Both systems store a small payload as it is.
			flipBits(n, func(path string, data []byte) int {
				if !strings.HasSuffix(path, ".blk") && !strings.HasSuffix(path, ".seg") {
					return -1
				}
				return strings.Index(string(data), h.acked[len(h.acked)-500])
			})
		})
	}},
	{"snapshot-bits", "A flipped bit in one node's snapshot files (#7556)", func(h *history) {
		h.damageOne(func(n *node) {
			// Both systems write these files when they stop. jetwake's index locates its snapshots.
			n.stop(syscall.SIGTERM)
			flipBits(n, func(path string, data []byte) int {
				if !strings.Contains(path, "/snapshots/") && !strings.HasSuffix(path, "/segments/index") {
					return -1
				}
				return len(data) / 2
			})
		})
	}},
	{"power-all", "All nodes lose power (#7564)", func(h *history) {
		h.publishUntil(2000, func() { cutPower(h.nodes...) })
		h.restart(h.nodes...)
	}},
	{"power-one", "One node loses power (#7567)", func(h *history) {
		h.damageOne(func(n *node) { cutPower(n) })
	}},
}

// A history is a cluster with the stream S, and the payloads that it has acknowledged.
type history struct {
	*cluster
	sent  atomic.Int64
	acked []string
}

// damageOne lets two nodes acknowledge messages, and then damages and stops one of them. That node
// and the one that lags get the first chance to form a quorum.
func (h *history) damageOne(damage func(*node)) {
	damaged, intact, lagging := h.nodes[0], h.nodes[1], h.nodes[2]
	kill(lagging)
	h.publishUntil(1000, func() { kill(intact) })
	damage(damaged)
	h.restart(damaged, lagging)
	// A system that waits for the intact node acknowledges nothing here.
	h.publish(100, 20*time.Second, func() {})
	h.restart(intact)
}

func kill(nodes ...*node) {
	for _, n := range nodes {
		_ = n.process.Process.Kill()
	}
	for _, n := range nodes {
		n.stop(syscall.SIGKILL)
	}
}

func (h *history) restart(nodes ...*node) {
	for _, n := range nodes {
		h.run(n)
	}
}

// flipBits flips one bit in each of a node's files for which locate returns an offset.
func flipBits(n *node, locate func(path string, data []byte) int) {
	flipped := 0
	check(filepath.WalkDir(n.data, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data := must(os.ReadFile(path))
		if at := locate(path, data); at >= 0 && at < len(data) {
			data[at] ^= 0x10
			flipped++
			return os.WriteFile(path, data, 0o600)
		}
		return nil
	}))
	if flipped == 0 {
		panic("found no file to damage in " + n.data)
	}
}

// reconnect connects the client through any node that runs. A damaged one may refuse to start.
func (h *history) reconnect() {
	var urls []string
	for _, n := range h.nodes {
		urls = append(urls, n.url)
	}
	h.connect(&node{url: strings.Join(urls, ",nats://")})
}

// publishUntil injects a fault once so many more messages are acknowledged, while others are in flight.
func (h *history) publishUntil(count int, fault func()) {
	if !h.publish(count, 2*time.Minute, fault) {
		log.Printf("%s acknowledged fewer than %d messages in two minutes", h.system, count)
	}
}

// publish runs eight publishers until count messages are acknowledged or the time is up. It calls
// last before it stops them, and returns whether they reached the count.
func (h *history) publish(count int, patience time.Duration, last func()) bool {
	h.reconnect()
	ctx, cancel := context.WithCancel(h.ctx)
	var group sync.WaitGroup
	var lock sync.Mutex
	reached, goal := make(chan struct{}), len(h.acked)+count
	for range 8 {
		group.Go(func() {
			for ctx.Err() == nil {
				text := fmt.Sprintf("message %08d", h.sent.Add(1))
				request, done := context.WithTimeout(ctx, time.Second)
				_, err := h.js.Publish(request, "S.a", []byte(text))
				done()
				if err != nil {
					time.Sleep(50 * time.Millisecond)
					continue
				}
				lock.Lock()
				if h.acked = append(h.acked, text); len(h.acked) == goal {
					close(reached)
				}
				lock.Unlock()
			}
		})
	}
	select {
	case <-reached:
	case <-time.After(patience):
	}
	last()
	cancel()
	group.Wait()
	return len(h.acked) >= goal
}

// lost counts the acknowledged messages that are missing while any one of the nodes leads.
func (h *history) lost() int {
	if !h.publish(1, 2*time.Minute, func() {}) {
		log.Printf("%s did not recover", h.system)
		return len(h.acked)
	}
	missing, reads := map[string]bool{}, 0
	for _, n := range h.nodes {
		stored := h.readFrom(n)
		if stored == nil {
			log.Printf("%s: %s could not be made the leader, and is not counted", h.system, n.name)
			continue
		}
		reads++
		for _, text := range h.acked {
			if !stored[text] {
				missing[text] = true
			}
		}
	}
	if reads == 0 {
		panic("no node could be read")
	}
	return len(missing)
}

// readFrom makes a node the leader, and returns its payloads; nil if that fails for a minute.
func (h *history) readFrom(n *node) map[string]bool {
	transfer := must(json.Marshal(map[string]any{"placement": map[string]string{"preferred": n.name}}))
	leads := func() bool {
		info := h.info("S")
		return info != nil && info.Cluster.Leader == n.name
	}
	for start := time.Now(); time.Since(start) < time.Minute; time.Sleep(time.Second) {
		if !leads() {
			_, _ = h.nc.Request("$JS.API.STREAM.LEADER.STEPDOWN.S", transfer, time.Second)
			continue
		}
		// The ack of a new message shows that the leader has applied its log.
		if h.publish(1, 5*time.Second, func() {}) {
			if stored, err := h.read(); err == nil && leads() {
				return stored
			}
		}
	}
	return nil
}

// read gets every message from the stream's leader.
func (h *history) read() (map[string]bool, error) {
	stream, err := h.js.Stream(h.ctx, "S")
	if err != nil {
		return nil, err
	}
	stored := map[string]bool{}
	for sequence := range stream.CachedInfo().State.LastSeq {
		request, done := context.WithTimeout(h.ctx, 5*time.Second)
		message, err := stream.GetMsg(request, sequence+1)
		done()
		var refusal *jetstream.APIError
		switch {
		case err == nil:
			stored[string(message.Data)] = true
		case errors.Is(err, nats.ErrNoResponders) || errors.Is(err, context.DeadlineExceeded),
			errors.As(err, &refusal) && refusal.Code == 503:
			return nil, err
		}
	}
	return stored, nil
}

// jepsen plays the scenarios that -run selects, and prints the messages that each system lost.
func jepsen() {
	if os.Geteuid() != 0 {
		log.Fatal("-jepsen needs root, to mount the volumes whose power it cuts")
	}
	var table strings.Builder
	table.WriteString("| scenario | jetwake | nats-server, `sync_interval: always` | nats-server, default |\n|---|---|---|---|\n")
	failed := false
	for _, one := range scenarios {
		if !matches(*filter, one.name) {
			continue
		}
		play := func(c *cluster) []float64 {
			h := &history{cluster: c}
			c.createStream("S")
			h.publishUntil(1000, func() {})
			c.awaitCurrent("S")
			syscall.Sync()
			one.play(h)
			lost := h.lost()
			return []float64{float64(lost), float64(len(h.acked))}
		}
		table.WriteString("| " + one.what)
		for _, s := range []system{jetwake, natsAlways, natsDefault} {
			var lost, acked float64
			for round := 0; round < *runs && matches(*systemFilter, string(s)); round++ {
				figures, err := measure(s, play)
				if err != nil {
					log.Printf("%s on %s FAILED: %v", one.name, s, err)
					failed = true
					continue
				}
				log.Printf("%s on %s: lost %.0f of %.0f", one.name, s, figures[0], figures[1])
				lost, acked = lost+figures[0], acked+figures[1]
			}
			if acked == 0 {
				table.WriteString(" | -")
			} else {
				fmt.Fprintf(&table, " | %.0f of %.0f", lost, acked)
			}
		}
		table.WriteString(" |\n")
	}
	fmt.Printf("Acknowledged messages lost, with 3 replicas. Runs of each scenario: %d.\n\n%s", *runs, table.String())
	if failed {
		log.Fatal("some runs failed, and are not in the totals")
	}
}
