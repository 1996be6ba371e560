package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// Abbreviations in the tables of variations, which keep the names of the cases short.
var abbreviations = strings.NewReplacer(
	"SIGNED", issuedBy("user", "account-signer", "account"),
	"SCOPED", scopedIn("user", "account"),
	"template.", "account_scope.template.",
)

// loginCases vary one claim at a time.
func loginCases() (cases []testCase) {
	add := func(group string, d *deployment, base string, isAdmitted bool, variations []string) {
		for _, variation := range variations {
			cases = append(cases, testCase{group, variation, d, func(t *trial) {
				t.require(t.tryLogin(base+and+variation), isAdmitted, "the user stays connected")
			}})
		}
	}
	add("login", standard, "", true, admittedVariations)
	add("login", standard, "", false, refusedVariations)
	add("strict", strict, `account.iss="<O:signer>"`, true, []string{`SIGNED`, `SCOPED`})
	add("strict", strict, `account.iss="<O:signer>"`, false, []string{
		`user.iss="<A:account>"`, `user.nats.issuer_account="<A:account>"`, `SIGNED & account.iss="<O:operator>"`,
		`account.nats.signing_keys=["<A:account>"]`})
	add("length", standard, "", true, []string{`line.length=65536`, `user.unknown="<text*48000>"`})
	add("length", standard, "", false, []string{`line.length=65537`})
	add("algorithm", currentAlgorithm, "", true, []string{`user_header.alg="ED25519-NKEY"`, `SIGNED`})
	add("algorithm", currentAlgorithm, "", false, []string{`user_signing.v1=true`, `user_header.alg="ed25519"`,
		`account_signing.v1=true & account_scope=`, `account_header.alg="Ed25519"`})
	add("algorithm", legacyAlgorithm, "", true, []string{`user_signing.v1=true`, `user_header.alg="ed25519"`, `SCOPED`})
	return cases
}

var (
	admittedVariations = slices.Concat(admittedUsers, admittedAccounts, admittedScopes)
	refusedVariations  = slices.Concat(refusedUsers, refusedAccounts, invalidAccounts, refusedScopes)
)

// randomLoginCases combine variations that are admitted alone, and in one of four also a refused one.
func randomLoginCases() (cases []testCase) {
	random := rand.New(rand.NewPCG(*seed, 0))
	for round := range *rounds {
		var chosen []string
		for range 2 + random.IntN(4) {
			chosen = append(chosen, admittedVariations[random.IntN(len(admittedVariations))])
		}
		if random.IntN(4) == 0 {
			chosen[random.IntN(len(chosen))] = refusedVariations[random.IntN(len(refusedVariations))]
		}
		changes := strings.Join(chosen, and)
		cases = append(cases, testCase{"random", fmt.Sprint(round, ": ", changes), standard, func(t *trial) { t.tryLogin(changes) }})
	}
	return cases
}

// tryLogin pushes an account, logs its user in, and probes. It returns whether the user was admitted.
func (t *trial) tryLogin(changes string) bool {
	d := newDocument(t.keys, accountClaims("account"), userClaims("user", "account"), abbreviations.Replace(changes))
	t.record("push", t.push(d, "account"))
	if allowsNoSubscriptions(d, "user") {
		t.logInWithoutSubscriptions("user", d, "user")
		return false
	}
	user := t.logIn("user", d, "user")
	if user == nil {
		return false
	}
	t.probePermissions(user)
	if peer := t.logIn("peer", newDocument(t.keys, unrestrictedUser("peer", "account")), "peer"); peer != nil {
		t.probeDelivery(user, peer)
	}
	t.probeLimits(user)
	return true
}
