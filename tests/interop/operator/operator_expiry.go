package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// connectUnderOperator starts a server with these changes, and logs a user in to an account of the operator in a part.
func (t *trial) connectUnderOperator(part, changes string) (*deployment, *document, *client) {
	own := &deployment{name: "expiring", changes: changes}
	t.mustStartOwn(own)
	d, user := t.connectBeforeExpiry(`account.iss="<O:` + part + `>"`)
	return own, d, user
}

// observeOperatorExpiry checks the connected user, a new login, and the log.
func (t *trial) observeOperatorExpiry(part string, d *document, user *client, expiry time.Time) {
	sleepPast(expiry)
	t.require(t.logIn("expired", d, "user") != nil, false, "the login succeeds after the expiry")
	if t.server.isJetwake {
		user.awaitEnd()
	}
	t.recordDeliberate(expiredOperator, fate(user), "-ERR 'Account Authentication Expired', closed")
	isCause := func(line string) bool {
		return strings.Contains(line, t.keys.key("O:"+part).public) && strings.Contains(line, "expired at "+expiry.UTC().Format(time.RFC3339))
	}
	t.mustBecome("the log names the operator and its expiry", func() bool {
		return slices.ContainsFunc(strings.Split(t.server.log(), "\n"), isCause)
	})
}

// renewOperator reloads the operator in a part without its expiry.
func (t *trial) renewOperator(part string, own *deployment, d *document) {
	own.changes += fmt.Sprintf(" & %s.exp= & %[1]s.iat=<now+0>", part)
	t.server.reload(own)
	t.mustBecome("the login succeeds after the renewal", func() bool { return t.connect("renewed", d, "user").flush() })
}

func expireOnlyOperator(t *trial, changes string, expiry time.Time) func() {
	own, d, user := t.connectUnderOperator("operator", changes)
	return func() {
		t.observeOperatorExpiry("operator", d, user, expiry)
		t.renewOperator("operator", own, d)
	}
}

// expireSecondOperator leaves the system account valid, which can then send requests.
func expireSecondOperator(t *trial, changes string, expiry time.Time) func() {
	own, d, user := t.connectUnderOperator("second", secondOperator+and+changes)
	return func() {
		t.observeOperatorExpiry("second", d, user, expiry)
		t.record("push", t.push(d.reissue("account"), "account"))
		t.record("deletion", t.deleteAccount(`deletion.iss="<O:second>" & deletion.sub="<O:second>"`))
		other := newDocument(t.keys, accountClaims("other"), userClaims("member", "other"))
		t.mustPush(other, "other")
		t.mustLogIn(other, "member")

		const limit = 4096
		own.settings = fmt.Sprint("max_payload: ", limit)
		t.server.reload(own)
		t.mustBecome("a reload with the same operators applies", func() bool { return t.connect("later", other, "member").info.MaxPayload == limit })
		t.renewOperator("second", own, d)
	}
}
