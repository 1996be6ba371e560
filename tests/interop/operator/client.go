package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"time"
)

const (
	closedEvent  = "closed"
	timeoutEvent = "timed out"
)

// A client is a raw connection. What the server sends becomes events, which the trial takes.
type client struct {
	name       string
	connection net.Conn
	reader     *bufio.Reader
	queued     []byte
	info       struct {
		Nonce      string `json:"nonce"`
		MaxPayload int64  `json:"max_payload"`
	}
	events   []string
	messages []message
	pongs    int
	// The connection is closed, or the server has not sent something in time.
	hasEnded bool
}

type message struct{ subject, reply, header, payload string }

func dial(name, address string) *client {
	connection := must(net.DialTimeout("tcp", address, patience))
	c := &client{name: name, connection: connection, reader: bufio.NewReader(connection)}
	c.read()
	return c
}

// send queues an operation until the next write or read.
func (c *client) send(format string, arguments ...any) {
	c.queued = fmt.Appendf(c.queued, format+"\r\n", arguments...)
}

// write ignores errors, because a read reports the end after all that the server has sent.
func (c *client) write() {
	if len(c.queued) > 0 {
		_ = c.connection.SetWriteDeadline(time.Now().Add(patience))
		_, _ = c.connection.Write(c.queued)
		c.queued = c.queued[:0]
	}
}

func (c *client) publish(subject, reply, payload string) {
	c.send("PUB %s %d\r\n%s", strings.TrimSpace(subject+" "+reply), len(payload), payload)
}

// flush waits until the server has processed all that was sent, and returns whether it has.
func (c *client) flush() bool {
	expected := c.pongs + 1
	c.send("PING")
	return c.await(func() bool { return c.pongs >= expected })
}

// await reads until a condition holds or the connection ends, and returns whether it holds.
func (c *client) await(condition func() bool) bool {
	for !condition() && !c.hasEnded {
		c.read()
	}
	return condition()
}

func (c *client) awaitEnd() { c.await(func() bool { return c.hasEnded }) }

func (c *client) take() (events []string) {
	events, c.events = c.events, nil
	return events
}

func (c *client) takeMessages() (messages []message) {
	messages, c.messages = c.messages, nil
	return messages
}

// read handles one operation from the server.
func (c *client) read() {
	c.write()
	_ = c.connection.SetReadDeadline(time.Now().Add(patience))
	line, err := c.reader.ReadString('\n')
	if err == nil {
		switch operation, rest, _ := strings.Cut(strings.TrimSpace(line), " "); operation {
		case "INFO":
			check(json.Unmarshal([]byte(rest), &c.info))
		case "PING":
			c.send("PONG")
		case "PONG":
			c.pongs++
		case "MSG", "HMSG":
			err = c.readMessage(strings.Fields(rest), operation == "HMSG")
		default:
			c.events = append(c.events, strings.TrimSpace(line))
		}
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.hasEnded, c.events = true, append(c.events, timeoutEvent)
	} else if err != nil {
		c.hasEnded, c.events = true, append(c.events, closedEvent)
	}
}

func (c *client) readMessage(fields []string, hasHeader bool) error {
	takeSize := func() (size int) {
		size, fields = must(strconv.Atoi(fields[len(fields)-1])), fields[:len(fields)-1]
		return size
	}
	size, headerSize := takeSize(), 0
	if hasHeader {
		headerSize = takeSize()
	}
	body := make([]byte, size+len("\r\n"))
	if _, err := io.ReadFull(c.reader, body); err != nil {
		return err
	}
	received := message{subject: fields[0], header: string(body[:headerSize]), payload: string(body[headerSize:size])}
	event := strings.TrimSpace("MSG " + received.subject + " " + received.payload)
	if len(fields) > 2 {
		// The reply subject of an import is random.
		received.reply, event = fields[2], event+" with a reply subject"
	}
	c.messages, c.events = append(c.messages, received), append(c.events, event)
	return nil
}
