package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	bucket = "H"
	stream = "KV_" + bucket
	ttl    = time.Second
	// The default of nats.go.
	requestTimeout = 5 * time.Second
	// The server's error for a revision that a write in flight may replace.
	wrongSequenceInFlight jetstream.ErrorCode = 10164
)

// The clients leave a lock to its expiry, and compete for the others at full speed.
var keys = []string{"lock0", "lock1", "lock2", "lock3", "register0", "register1"}

var origin = time.Now()

// A revision is the last that a client has seen of a key.
type revision struct {
	value    string
	sequence uint64
	seen     time.Time
}

// A client sends what a key-value client sends. It makes each request an operation of its own, whereas
// KeyValue.Create may send three.
type client struct {
	number  int
	server  *server
	conn    *nats.Conn
	js      jetstream.JetStream
	stream  jetstream.Stream
	random  *rand.Rand
	known   map[string]revision
	writes  int
	history []operation
	// The errors of requests during which the client's own server was undisturbed.
	failures []string
}

func newClient(number int, server *server) *client {
	c := &client{number: number, server: server, conn: server.connect(), known: map[string]revision{}}
	c.random, c.js = rand.New(rand.NewPCG(*seed, uint64(number)+1)), must(jetstream.New(c.conn))
	c.stream = must(c.js.Stream(context.Background(), stream))
	return c
}

func (c *client) run(ctx context.Context) {
	defer c.conn.Close()
	for ctx.Err() == nil {
		time.Sleep(time.Duration(c.random.IntN(5000)) * time.Microsecond)
		if c.conn.IsConnected() {
			c.perform(c.choose())
		}
	}
}

func (c *client) choose() operation {
	key := keys[c.random.IntN(len(keys))]
	known, isLock, draw := c.known[key], strings.HasPrefix(key, "lock"), c.random.IntN(20)
	c.writes++
	op := operation{key: key, expected: known.value, value: fmt.Sprint(c.number, "-", c.writes)}
	if isLock || draw == 19 {
		op.ttl = ttl
	}
	switch {
	case draw < 8:
		return operation{kind: "get", key: key}
	case known.value == "" || draw == 8 || isLock && time.Since(known.seen) < ttl:
		op.kind, op.expected = "create", ""
	case isLock || draw > 12:
		op.kind = "update"
	case draw > 9:
		op.kind = "delete"
	default:
		return operation{kind: "purge", key: key}
	}
	return op
}

func (c *client) perform(op operation) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	phase := c.server.phase.Load()
	op.called = time.Since(origin)
	sequence, err := c.send(ctx, &op)
	op.ended, op.outcome = time.Since(origin), done
	var refusal *jetstream.APIError
	switch {
	case err == nil:
		// A holder keeps the revision of a lock that has expired, and tries to renew it.
		if old := c.known[op.key]; old.value != op.value && (op.value != "" || op.kind == "purge") {
			c.known[op.key] = revision{op.value, sequence, time.Now()}
		}
	case errors.As(err, &refusal) && (refusal.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequence || refusal.ErrorCode == wrongSequenceInFlight):
		op.outcome = refused
	default:
		if phase%2 == 0 && c.server.phase.Load() == phase {
			c.failures = append(c.failures, fmt.Sprintf("%s at %s: %s %s: %v", time.Now().UTC().Format(time.TimeOnly), c.server.name, op.kind, op.key, err))
		}
		time.Sleep(100 * time.Millisecond)
		if op.kind == "get" || errors.Is(err, jetstream.ErrNoStreamResponse) || errors.Is(err, nats.ErrNoResponders) {
			return
		}
		op.ended, op.outcome = never, unknown
	}
	c.history = append(c.history, op)
}

// send returns the sequence of the message that it has read or written.
func (c *client) send(ctx context.Context, op *operation) (uint64, error) {
	subject := "$KV." + bucket + "." + op.key
	switch op.kind {
	case "purge":
		return 0, c.stream.Purge(ctx, jetstream.WithPurgeSubject(subject))
	case "get":
		message, err := c.stream.GetLastMsgForSubject(ctx, subject)
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			return 0, nil
		} else if err != nil {
			return 0, err
		}
		op.value = string(message.Data)
		return message.Sequence, nil
	}
	message, expected := nats.NewMsg(subject), c.known[op.key].sequence
	message.Data = []byte(op.value)
	if op.kind == "delete" {
		message.Header.Set("KV-Operation", "DEL")
	} else if op.kind == "create" {
		expected = 0
	}
	// A repetition would hide "no responders".
	ack, err := c.js.PublishMsg(ctx, message, jetstream.WithExpectLastSequencePerSubject(expected),
		jetstream.WithMsgTTL(op.ttl), jetstream.WithRetryAttempts(0))
	if err != nil {
		return 0, err
	}
	return ack.Sequence, nil
}
