package main

import (
	"fmt"
	"strings"
)

// The subjects that the permissions of the cases distinguish. Those under t are results of templates.
var (
	probedSubjects = []string{"a.x", "a.y", "a.x.y", "b.x", "t.alice", "t.acme", "t.<U:user>", "t.<A:account>",
		"t.red", "t.blue", "t.north", "t.red.north", "t.red.blue", "t.red.red", "t.pre-alice", "$SYS.REQ.USER.AUTH"}
	probedSubscriptions = []string{"a.*", "a.>", ">", "a.x one", "a.x two", "b.x one"}
)

// probePermissions publishes and subscribes. It holds at most one more subscription at a time.
func (t *trial) probePermissions(c *client) {
	for _, subject := range probedSubjects {
		c.publish(t.keys.expand(subject), "", "")
	}
	t.observe("publishing", c)
	for _, subjects := range [][]string{probedSubjects, probedSubscriptions} {
		for _, subject := range subjects {
			c.send("SUB %s probe\r\nUNSUB probe", t.keys.expand(subject))
		}
	}
	t.observeAmended("subscribing", c, t.amendSubscriptions)
}

// probeDelivery shows what a wildcard receives of a peer's requests, and how often the client may respond.
func (t *trial) probeDelivery(c, peer *client) {
	c.send("SUB a.* probe")
	t.observe("subscribing to a wildcard", c)
	peer.publish("a.x", "reply.x", "")
	peer.publish("a.y", "", "")
	t.observe("requesting", peer)
	t.observe("delivery", c)
	for range 3 {
		c.publish("reply.x", "", "")
	}
	c.publish("reply.unasked", "", "")
	c.send("UNSUB probe")
	t.observe("responding", c)
}

// probeLimits exceeds the limits of the cases, which can end the connection.
func (t *trial) probeLimits(c *client) {
	for number := range 6 {
		c.send("SUB a.x limit%d", number)
	}
	t.observe("six subscriptions", c)
	if !c.hasEnded {
		t.record(c.name+", max_payload of INFO", fmt.Sprint(c.info.MaxPayload))
	}
	largest := 0
	for _, size := range []int{1, 64, 65, 128, 129, 4096} {
		if c.publish("size.x", "", strings.Repeat("x", size)); !c.flush() {
			break
		}
		largest = size
	}
	t.record(c.name+", payloads", append(c.take(), fmt.Sprint("the largest is ", largest))...)
}
