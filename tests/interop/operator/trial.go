package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"
)

// A testCase has its own keys, and so its own accounts.
type testCase struct {
	group, title string
	deployment   *deployment
	run          func(*trial)
}

func (c testCase) name() string { return c.group + ": " + c.title }

// A trial is the run of one case on one server. nats-server's comes first.
type trial struct {
	server *server
	keys   *keyring
	// The trial on nats-server, or nil if this is the one.
	reference *trial
	clients   []*client
	// The servers that the trial has started for itself.
	ownServers []*server
	// The labels of the observations, in their order.
	labels            []string
	observations      map[string][]string
	failures          []string
	admitted, refused int
	hasDiverged       bool
	// The rules by which observations of nats-server have been changed.
	amendments []deliberateDifference
}

func runTrial(c testCase, s *server, reference *trial) (t *trial) {
	t = &trial{server: s, keys: newKeyring(c.name()), reference: reference, observations: map[string][]string{}}
	defer func() {
		if cause := recover(); cause != nil {
			t.failures = append(t.failures, fmt.Sprint(cause))
		}
		for _, c := range t.clients {
			_ = c.connection.Close()
		}
		for _, own := range t.ownServers {
			own.stop()
		}
	}()
	c.run(t)
	return t
}

// startOwn gives the trial a server of its own. It returns false if the server refuses the configuration.
func (t *trial) startOwn(d *deployment) bool {
	own, err := startServer(d, t.reference != nil, filepath.Dir(t.server.directory))
	if errors.Is(err, errExited) {
		return false
	}
	check(err)
	t.server = own
	t.ownServers = append(t.ownServers, own)
	return true
}

func (t *trial) mustStartOwn(d *deployment) {
	if !t.startOwn(d) {
		panic("the server refuses its configuration")
	}
}

// mustBecome waits for an effect of which no client is told, and ends the trial if there is none.
func (t *trial) mustBecome(statement string, holds func() bool) {
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			panic("expected that " + statement)
		}
	}
}

// record keeps an observation, whose events are compared without regard to their order.
func (t *trial) record(label string, events ...string) {
	if slices.Contains(t.labels, label) {
		panic("two observations have the label " + label)
	}
	if slices.Contains(events, timeoutEvent) {
		t.failures = append(t.failures, label+": "+timeoutEvent)
	}
	var readable []string
	for _, event := range events {
		readable = append(readable, t.keys.abbreviate(event))
	}
	slices.Sort(readable)
	t.labels, t.observations[label] = append(t.labels, label), readable
	if t.reference != nil && !slices.Equal(readable, t.reference.observations[label]) {
		t.hasDiverged = true
	}
}

// observe records what a client has received up to a PONG. A PONG does not wait for the effects of
// other connections, so the client also waits for as many events as nats-server has sent.
func (t *trial) observe(step string, c *client) []string {
	return t.observeAmended(step, c, func(events []string) []string { return events })
}

// observeAmended is observe with a function that applies a deliberate difference to the events.
func (t *trial) observeAmended(step string, c *client, amend func([]string) []string) []string {
	label := c.name + ", " + step
	if c.flush() && t.reference != nil && !t.hasDiverged {
		c.await(func() bool { return len(amend(slices.Clone(c.events))) >= len(t.reference.observations[label]) })
	}
	events := amend(c.take())
	t.record(label, events...)
	return events
}

// require fails a case that does not have its intended outcome on nats-server, and so tests something else.
func (t *trial) require(actual, intended bool, statement string) {
	if t.reference == nil && actual != intended {
		t.failures = append(t.failures, fmt.Sprintf("the case intends %q to be %t", statement, intended))
	}
}
