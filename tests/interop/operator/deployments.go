package main

import (
	"fmt"
	"path/filepath"
	"strings"
)

// A deployment is one configuration of the servers.
type deployment struct {
	name string
	// Changes to the document of the deployment. Its part sentinel, if any, is the default_sentinel, and its part
	// second is another operator.
	changes string
	// Further lines of the configuration. OTHER_ADDRESS stands for the address of a second listener.
	settings string
	// The parts that are accounts in resolver_preload, besides the system account.
	preloaded         []string
	hasMemoryResolver bool
	// The configuration has only the settings, an address and a store.
	hasNoOperator bool
}

var (
	standard = &deployment{name: "standard", settings: `system_account: "<A:system>"`}
	strict   = &deployment{name: "strict", changes: `operator.nats.strict_signing_key_usage=true`}
	pinned   = &deployment{name: "pinned", changes: accountClaims("listed") + and + accountClaims("unlisted"),
		settings: `resolver_pinned_accounts: ["<A:listed>"]`, preloaded: []string{"listed", "unlisted"}}
	memory = &deployment{name: "memory", hasMemoryResolver: true, preloaded: []string{"valid", "expired", "untrusted"},
		changes: strings.Join([]string{accountClaims("valid"), accountClaims("expired"), accountClaims("untrusted"),
			`expired.exp=<now-60>`, `untrusted.iss="<O:stranger>"`}, and)}
	currentAlgorithm = &deployment{name: "current-algorithm", settings: `allowed_algorithms: ["ed25519-nkey"]`}
	legacyAlgorithm  = &deployment{name: "legacy-algorithm", settings: `allowed_algorithms: ["ED25519", "ML-DSA-65"]`}
	bearerSentinel   = withSentinel("bearer-sentinel", `sentinel.nats.bearer_token=true & sentinel.nats.pub.deny=["b.x"]`)
	scopedSentinel   = withSentinel("scoped-sentinel", scopedIn("sentinel", "guests")+
		` & guests_scope.template.bearer_token=true & guests_scope.template.sub.deny=["a.y"]`)
)

func withSentinel(name, changes string) *deployment {
	return &deployment{name: name, preloaded: []string{"guests"},
		changes: accountClaims("guests") + and + userClaims("sentinel", "guests") + and + changes}
}

func (d *deployment) document() *document {
	return newDocument(newKeyring(d.name),
		`operator={"iss":"<O:operator>","sub":"<O:operator>","iat":<now-1000>,"name":"operator",
			"nats":{"type":"operator","version":2,"signing_keys":["<O:signer>"],"system_account":"<A:system>"}}`,
		accountClaims("system"), `system.iss="<O:signer>"`, unrestrictedUser("administrator", "system"), d.changes)
}

func (d *deployment) configuration(tokens *document, s *server) string {
	settings := fmt.Sprintf("listen: %q\n%s\n", s.address, strings.ReplaceAll(d.settings, "OTHER_ADDRESS", s.otherAddress))
	settings += fmt.Sprintf("jetstream { store_dir: %q, max_memory_store: 1GB, max_file_store: 1GB }\n", filepath.Join(s.directory, "store"))
	if d.hasNoOperator {
		return tokens.keys.expand(settings)
	}
	operators := fmt.Sprintf("%q", tokens.token("operator"))
	if tokens.get("second") != nil {
		operators = fmt.Sprintf("[%s, %q]", operators, tokens.token("second"))
	}
	lines := []string{
		"operator: " + operators,
		fmt.Sprintf("authorization { timeout: %d }", int(2*patience.Seconds())),
		settings,
	}
	if d.hasMemoryResolver {
		lines = append(lines, "resolver: MEMORY")
	} else {
		// The timeout is the wait for other servers to supply an unknown account, and there are none.
		lines = append(lines, fmt.Sprintf(`resolver { type: full, dir: %q, allow_delete: true, timeout: "20ms" }`,
			filepath.Join(s.directory, "accounts")))
	}
	if tokens.get("sentinel") != nil {
		lines = append(lines, fmt.Sprintf("default_sentinel: %q", tokens.token("sentinel")))
	}
	lines = append(lines, "resolver_preload {")
	for _, part := range append([]string{"system"}, d.preloaded...) {
		lines = append(lines, fmt.Sprintf("  <A:%s>: %q", part, tokens.token(part)))
	}
	return tokens.keys.expand(strings.Join(lines, "\n") + "\n}\n")
}

// deploymentCases log in to the accounts of the configuration. Each is alone on its servers.
func deploymentCases() (cases []testCase) {
	add := func(d *deployment, run func(*trial, *document)) {
		cases = append(cases, testCase{"settings", d.name, d, func(t *trial) {
			tokens := d.document()
			t.keys = tokens.keys
			run(t, tokens)
		}})
	}
	for _, d := range []*deployment{pinned, memory} {
		add(d, func(t *trial, tokens *document) {
			for place, account := range append(d.preloaded, "unknown") {
				tokens.apply(userClaims("user", account), unrestrictedUser("signed", account))
				t.require(t.logIn(account, tokens, "user") != nil, place == 0, "the login to "+account+" succeeds")
				t.logIn(account+" by its signing key", tokens, "signed")
			}
		})
	}
	for _, d := range []*deployment{bearerSentinel, scopedSentinel} {
		add(d, func(t *trial, tokens *document) {
			for place, change := range []string{
				`connect.jwt=null & connect.sig=null`, `connect.jwt=""`, `connect.jwt="a.b.c"`, `connect.jwt=null & connect.user="u" & connect.pass="p"`,
				`user_signing.by="<A:stranger>"`, `user.exp=<now-60>`, `user.iss="<A:stranger>"`, `connect.sig=null`, `user.name="own"`,
				// A JWT without the form of a user's counts as none, and an invalid one is refused.
				`user_header.crit=["a"]`, `user.nats.subs="1"`, `user.nats.public_key="<U:stranger>"`, `user.nats.version=`,
				`user.iss="<A:identity>"`, `user_signing.suffix="="`, `user.sub="alice"`, `user.nats.src=["invalid"]`,
			} {
				c := t.logIn(change, newDocument(tokens.keys, userClaims("user", "guests"), change), "user")
				if place == 0 {
					t.require(c != nil, true, "the sentinel is admitted")
				}
				if c != nil {
					t.probePermissions(c)
				}
			}
		})
	}
	return cases
}
