package main

import "fmt"

// secondOperator is the change that adds an operator, which names no system account.
const secondOperator = `second={"iss":"<O:second>","sub":"<O:second>","nats":{"type":"operator","version":2}}`

// Changes to a deployment's document with which the server starts.
var acceptedOperators = []string{
	`operator.exp=<now+3600> & operator.nbf=<now-60>`, `operator.exp=-1`, `operator.iss="<O:stranger>"`, `operator_signing.v1=true`,
	`operator.nats.public_key="<O:operator>"`, `operator.nats.assert_server_version="2.10.0"`,
	`operator.nats.account_server_url="none" & operator.nats.operator_service_urls=["http://example.invalid/path"]`,
	secondOperator, secondOperator + ` & second.nats.system_account="<A:system>"`,
	secondOperator + ` & second.nats.strict_signing_key_usage=true`,
	// It only keeps its own account out.
	`preloaded.iss="<A:preloaded>"`,
}

// Changes with which it does not.
var refusedOperators = []string{
	`operator.exp=<now-60>`, `operator.nbf=<now+3600>`, secondOperator + ` & second.exp=<now-60>`,
	`operator.iss="<A:system>"`, `operator.sub="<A:system>"`, `operator_signing.by="<O:stranger>"`, `operator.nats.type="account"`,
	`operator_header.crit=["a"]`, `operator_header.b64=false`, `operator_signing.v1=true & operator_header.alg="ed25519-nkey"`,
	`operator.nats.public_key="<O:stranger>"`, `operator.nats.signing_keys=["<O:signer>","<A:system>"]`,
	`operator.nats.signing_keys=["<O:signer>","<O:zero>"]`, `operator.sub="<O:identity>"`, `operator.nats.system_account="<A:zero>"`,
	`operator.nats.account_server_url=1`, `operator.nats.operator_service_urls="nats://example.invalid"`,
	`operator.nats.assert_server_version="2.99.0"`, `operator.nats.assert_server_version="2.10"`,
	`operator.nats.strict_signing_key_usage=true & operator.nats.signing_keys=`,
	`operator.nats.strict_signing_key_usage=true & operator.nats.signing_keys=["<O:operator>"] & system.iss="<O:operator>"`,
	secondOperator + ` & second.nats.system_account="<A:stranger>"`,
	`preloaded_header.crit=["a"]`,
}

// Configurations without an operator with which the server starts.
var acceptedSettings = []string{
	`allowed_algorithms: "ed25519"`, `allowed_algorithms: ["Ed25519-Nkey"]`,
	`allowed_algorithms: ["ML-DSA-44", "ML-DSA-65", "ML-DSA-87", "ed25519-nkey"]`,
	`authorization { users: [{ nkey: <U:user> }] }`, `accounts { A { nkey: <A:account> } }`, calloutWithIssuer("<A:account>"),
}

// Those with which it does not.
var refusedSettings = []string{
	`allowed_algorithms: []`, `allowed_algorithms: ["ed25519", "rsa"]`, `allowed_algorithms: ["ed25519", "ml-dsa-44"]`,
	`authorization { users: [{ nkey: <U:zero> }] }`, `accounts { A { users: [{ nkey: <U:order-8> }] } }`,
	`leafnodes { listen: "OTHER_ADDRESS", authorization { nkey: <U:identity> } }`,
	`accounts { A { nkey: <A:zero> } }`, `accounts { A { nkey: <U:user> } }`, calloutWithIssuer("<A:zero>"),
	// The checksum of this seed is correct, but a reserved bit is set.
	`leafnodes { listen: "OTHER_ADDRESS", remotes: [{ url: "nats://OTHER_ADDRESS", nkey: SUAQOBYHA4DQOBYHA4DQOBYHA4DQOBYHA4DQOBYHA4DQOBYHA4DQOB7BUQ }] }`,
}

func calloutWithIssuer(issuer string) string {
	return fmt.Sprintf(`authorization { users: [{ user: u, password: p }], auth_callout { issuer: %s, auth_users: [u] } }`, issuer)
}

// startCases compare which configurations the servers accept.
func startCases() (cases []testCase) {
	add := func(title string, d *deployment, isAccepted bool) {
		cases = append(cases, testCase{"start", title, standard, func(t *trial) {
			hasStarted := t.startOwn(d)
			t.require(hasStarted, isAccepted, "the server starts")
			t.record("start", fmt.Sprint("has started: ", hasStarted))
		}})
	}
	addOperators := func(settings string, isAccepted bool, variations ...string) {
		for _, changes := range variations {
			add(settings+" "+changes, &deployment{name: "start", settings: settings, preloaded: []string{"preloaded"},
				changes: accountClaims("preloaded") + and + changes}, isAccepted)
		}
	}
	addSettings := func(isAccepted bool, variations ...string) {
		for _, settings := range variations {
			add(settings, &deployment{name: "start", settings: settings, hasNoOperator: true}, isAccepted)
		}
	}
	addOperators("", true, acceptedOperators...)
	addOperators("", false, refusedOperators...)
	addOperators(standard.settings, false, secondOperator+` & second.nats.system_account="<A:stranger>"`)
	addOperators(currentAlgorithm.settings, true, `preloaded_header.alg="ed25519"`)
	addOperators(currentAlgorithm.settings, false, `operator_header.alg="ed25519"`, `operator_signing.v1=true`)
	addSettings(true, acceptedSettings...)
	addSettings(false, refusedSettings...)
	return cases
}
