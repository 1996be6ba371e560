package main

import (
	"fmt"
	"strings"
	"time"
)

// An expiryCase prepares something that ends at a time, and returns the step that observes the end.
// Its changes contain EXPIRY for that time in Unix seconds, or CLOCK for it as a time of day.
type expiryCase struct {
	changes string
	prepare func(t *trial, changes string, expiry time.Time) (finish func())
}

func expiryCases() (cases []testCase) {
	for _, c := range []expiryCase{
		{`user.exp=EXPIRY`, expireConnection},
		{`SCOPED & user.exp=EXPIRY`, expireConnection},
		{`user.nats.times=[{"start":"<clock-1h>","end":"CLOCK"}]`, expireConnection},
		{`user.exp=<now+3600> & user.nats.times=[{"start":"<clock-1h>","end":"CLOCK"}]`, expireConnection},
		{`account.exp=EXPIRY`, expireConnection},
		{`account.exp= => account.exp=EXPIRY`, expireConnection},
		{`account.exp=EXPIRY => account.exp=`, outliveExpiry},
		{`callout: user.exp=EXPIRY`, expireCalloutUser},
		{`stream: activation.exp=EXPIRY`, expireActivation},
		{`service: activation.exp=EXPIRY`, expireActivation},
		{`operator.exp=EXPIRY`, expireOnlyOperator},
		{`second.exp=EXPIRY`, expireSecondOperator},
	} {
		cases = append(cases, testCase{"expiry", c.changes, standard, c.run})
	}
	return cases
}

// run starts over with new keys and more time if the machine is too slow to prepare before the expiry.
func (c expiryCase) run(t *trial) {
	for lead := 3 * time.Second; lead < 2*patience; lead *= 2 {
		expiry := time.Now().Add(lead).Truncate(time.Second)
		changes := strings.NewReplacer("EXPIRY", fmt.Sprint(expiry.Unix()), "CLOCK", expiry.UTC().Format(time.TimeOnly)).Replace(c.changes)
		*t = trial{server: t.server, reference: t.reference, clients: t.clients, ownServers: t.ownServers,
			keys: newKeyring(fmt.Sprint(c.changes, lead)), observations: map[string][]string{}}
		if finish := c.prepareInTime(t, abbreviations.Replace(changes), expiry); finish != nil {
			time.Sleep(time.Until(expiry) - earlyMargin)
			finish()
			return
		}
	}
	panic("the machine is too slow to prepare before the expiry")
}

// How long before an expiry its observation begins, so that an early end is noticed.
const earlyMargin = 500 * time.Millisecond

func (c expiryCase) prepareInTime(t *trial, changes string, expiry time.Time) (finish func()) {
	defer func() {
		if !time.Now().Before(expiry) {
			// A failure can be the effect of the expiry.
			_, finish = recover(), nil
		}
	}()
	return c.prepare(t, changes, expiry)
}

func (t *trial) connectBeforeExpiry(changes string) (*document, *client) {
	first, update, hasUpdate := strings.Cut(changes, " => ")
	d := newDocument(t.keys, accountClaims("account"), userClaims("user", "account"), first)
	t.mustPush(d, "account")
	user := t.mustLogIn(d, "user")
	if hasUpdate {
		t.mustPush(d.reissue("account").apply(update), "account")
	}
	return d, user
}

func (t *trial) observeExpiry(c *client, expiry time.Time) {
	c.awaitEnd()
	t.record("the end", append(c.take(), fmt.Sprint("is early: ", time.Until(expiry) > earlyMargin/2))...)
}

// sleepPast waits out the second of an expiry, in which a token is still valid.
func sleepPast(expiry time.Time) { time.Sleep(time.Until(expiry) + 1100*time.Millisecond) }

func expireConnection(t *trial, changes string, expiry time.Time) func() {
	d, user := t.connectBeforeExpiry(changes)
	return func() {
		t.observeExpiry(user, expiry)
		sleepPast(expiry)
		t.require(t.logIn("expired", d, "user") != nil, false, "the login succeeds after the expiry")
		t.mustPush(d.reissue("account").apply(`account.exp=`), "account")
		t.logIn("in the renewed account", d, "user")
	}
}

func outliveExpiry(t *trial, changes string, expiry time.Time) func() {
	d, user := t.connectBeforeExpiry(changes)
	return func() {
		sleepPast(expiry)
		t.observe("after the former expiry", user)
		t.require(t.logIn("later", d, "user") != nil, true, "the login succeeds after the former expiry")
	}
}

func expireCalloutUser(t *trial, changes string, expiry time.Time) func() {
	_, user := t.logInByCallout(strings.TrimPrefix(changes, "callout: "))
	if user == nil {
		panic("the login is refused")
	}
	return func() { t.observeExpiry(user, expiry) }
}

func expireActivation(t *trial, changes string, expiry time.Time) func() {
	kind, changes, _ := strings.Cut(changes, ": ")
	link := t.linkAccounts(kind, "PRIVATE"+and+changes)
	t.require(link.probe("before the expiry"), true, "a message crosses")
	return func() {
		// No client is told of the end of an import.
		for time.Sleep(time.Until(expiry)); link.crosses() && time.Since(expiry) < patience; {
			time.Sleep(50 * time.Millisecond)
		}
		t.require(link.probe("after the expiry"), false, "a message crosses after the expiry")
	}
}
