package main

import (
	"slices"
	"strings"

	"github.com/nats-io/jwt/v2"
)

// A deliberateDifference is a rule of jetwake that nats-server does not follow.
type deliberateDifference string

const (
	untrustedPush     deliberateDifference = "a push from an untrusted issuer is refused"
	olderPush         deliberateDifference = "a push that is older than the stored token is refused"
	expiredPush       deliberateDifference = "a push that has expired ends the account"
	repeatedKey       deliberateDifference = "a repeated JSON key is refused"
	noSubscriptions   deliberateDifference = "a client that may have no subscriptions is refused at once"
	subscriptionLimit deliberateDifference = "a client that is exactly at a new subscription limit stays"
)

// recordDeliberate compares jetwake's outcome with the rule's, in place of nats-server's.
func (t *trial) recordDeliberate(rule deliberateDifference, outcome, required string) {
	if !t.server.isJetwake {
		outcome = required
	}
	t.record("by the rule that "+string(rule), outcome)
}

func hasTrustedIssuer(d *document, part string) bool {
	issuer := d.text(part + ".iss")
	return issuer == d.keys.key("O:operator").public || issuer == d.keys.key("O:signer").public
}

// allowsNoSubscriptions tells whether the limit of a user, of its scope or of the part account admits no subscription.
func allowsNoSubscriptions(d *document, part string) bool {
	user, userErr := jwt.DecodeUserClaims(d.token(part))
	account, accountErr := jwt.DecodeAccountClaims(d.token("account"))
	if userErr != nil || accountErr != nil {
		return false
	}
	own := user.Subs
	if scope, isScoped := account.SigningKeys[user.Issuer].(*jwt.UserScope); isScoped {
		own = scope.Template.Subs
	}
	return slices.ContainsFunc([]int64{own, account.Limits.Subs}, func(limit int64) bool { return limit <= 0 && limit != jwt.NoLimit })
}

// logInWithoutSubscriptions compares the error, which nats-server sends either before or after its PONG.
func (t *trial) logInWithoutSubscriptions(name string, d *document, part string) {
	c := t.connect(name, d, part)
	outcome := "refused"
	if c.flush() {
		outcome = "admitted"
	}
	t.recordDeliberate(noSubscriptions, outcome, "refused")
	if outcome == "refused" || !t.server.isJetwake {
		c.awaitEnd()
	}
	// nats-server can repeat the error.
	t.record(name+", login", slices.Compact(c.take())...)
	t.refused++
}

// fate waits for a PONG or the end, and returns what the client has received.
func fate(c *client) string {
	if c.flush() {
		return strings.Join(append(c.take(), "open"), ", ")
	}
	return strings.Join(c.take(), ", ")
}

func deliberateCases() (cases []testCase) {
	add := func(rule deliberateDifference, title string, run func(*trial, *document, *client)) {
		cases = append(cases, testCase{"deliberate", string(rule) + title, standard, func(t *trial) {
			d := newDocument(t.keys, accountClaims("account"), userClaims("user", "account"))
			t.mustPush(d, "account")
			run(t, d, t.mustLogIn(d, "user"))
		}})
	}
	refusesPush := func(rule deliberateDifference, changes string) {
		add(rule, ": "+changes, func(t *trial, d *document, user *client) {
			outcome := t.push(d.apply(`account.nats.revocations={"*":<now+0>}`, changes), "account")
			later := t.connect("later", d, "user")
			t.recordDeliberate(rule, outcome+"; "+fate(user)+"; "+fate(later), pushRefused+"; open; open")
		})
	}
	refusesPush(olderPush, `account.iat=<now-1001>`)
	refusesPush(untrustedPush, `account.iat=<now-999> & account.iss="<O:stranger>"`)
	refusesPush(repeatedKey, `account.iat=<now-999> & account_signing.repeat="name"`)
	add(repeatedKey, " in a user", func(t *trial, d *document, _ *client) {
		c := t.connect("repeated", d.apply(`user_signing.repeat="name"`), "user")
		t.recordDeliberate(repeatedKey, fate(c), "-ERR 'Authorization Violation', closed")
	})
	add(expiredPush, "", func(t *trial, d *document, user *client) {
		t.record("push", t.push(d.reissue("account").apply(`account.exp=<now-60>`), "account"))
		if t.server.isJetwake {
			user.awaitEnd()
		}
		t.recordDeliberate(expiredPush, fate(user)+"; "+fate(t.connect("later", d, "user")),
			"-ERR 'Account Authentication Expired', closed; -ERR 'Authorization Violation', closed")
	})
	add(subscriptionLimit, "", func(t *trial, d *document, user *client) {
		user.send("SUB a.x 1\r\nSUB a.y 2")
		t.observe("subscribing", user)
		t.mustPush(d.reissue("account").apply(`account.nats.limits.subs=2`), "account")
		user.send("SUB b.x 3")
		t.recordDeliberate(subscriptionLimit, fate(user), "-ERR 'maximum subscriptions exceeded', open")
	})
	return cases
}
