package main

import (
	"fmt"
	"math"
	"time"

	"github.com/anishathalye/porcupine"
)

type outcome string

const (
	done outcome = "done"
	// The key did not have the expected revision.
	refused outcome = "refused"
	// The write may take effect at any later time, or never.
	unknown outcome = "unknown"
)

const (
	never = time.Duration(math.MaxInt64 / 2)
	// The servers' wall clock may differ this much from the clients' monotonic one.
	clockError = 50 * time.Millisecond
)

// An operation is one request. Every write has a unique value, which stands for its revision. The empty
// value stands for no message.
type operation struct {
	// One of get, create, update, delete, purge and end.
	kind, key       string
	expected, value string
	ttl             time.Duration
	called, ended   time.Duration
	outcome         outcome
}

// An entry is the state of a key.
type entry struct {
	value string
	// The earliest and the latest time of the expiry.
	earliest, latest time.Duration
	// Whether the history has ended. The unknown writes that never took effect follow.
	hasEnded bool
}

var absent = entry{earliest: never, latest: never}

func (op operation) String() string {
	return fmt.Sprintf("%s %q to %q, TTL %v: %s, from %v to %v", op.kind, op.expected, op.value, op.ttl, op.outcome, op.called, op.ended)
}

func (op operation) forPorcupine(client int) porcupine.Operation {
	return porcupine.Operation{ClientId: client, Input: op, Call: int64(op.called), Return: int64(op.ended)}
}

func withEnd(history []porcupine.Operation) []porcupine.Operation {
	return append(history, operation{kind: "end", called: never - 2, ended: never - 1}.forPorcupine(0))
}

// apply returns the states that an operation can leave, if it finds this one.
func (op operation) apply(found entry) []any {
	written := entry{value: op.value, earliest: never, latest: never}
	if op.ttl > 0 {
		written.earliest, written.latest = op.called+op.ttl-clockError, op.ended+op.ttl+clockError
	}
	switch {
	case op.kind == "purge":
		return []any{absent}
	case op.kind == "get" && found.value == op.value, op.outcome == refused && found.value != op.expected:
		return []any{found}
	case op.kind != "get" && op.outcome != refused && found.value == op.expected:
		return []any{written}
	}
	return nil
}

// A message expires at one instant within its range, and no later operation finds it.
func step(state, input, _ any) (next []any) {
	current, op := state.(entry), input.(operation)
	if current.hasEnded || op.kind == "end" {
		return []any{entry{hasEnded: true}}
	}
	if op.called <= current.latest {
		next = op.apply(current)
	}
	if current.earliest < never && op.ended >= current.earliest {
		next = append(next, op.apply(absent)...)
	}
	return next
}

var model = (&porcupine.NondeterministicModel{
	Init:              func() []any { return []any{absent} },
	Step:              step,
	Equal:             func(one, other any) bool { return one == other },
	DescribeOperation: func(input, _ any) string { return fmt.Sprint(input) },
}).ToModel()
