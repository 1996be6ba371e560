package main

import "strings"

// The variations change the parts export, import and activation, and the accounts exporter and importer.
// At first, both the export and the import have the subject e.>. What follows " => " is pushed later.
var importAbbreviations = strings.NewReplacer(
	"PRIVATE", `export.token_req=true & activated=true`,
	"SIGNED", issuedBy("activation", "exporter-signer", "exporter"),
)

var crossingImports = []string{
	`import.name="public"`, `import.subject="e.x"`, `import.subject="e.*"`, `export.subject="e.*" & import.subject="e.y"`, `export.subject=">"`,
	// Activations.
	`PRIVATE`, `PRIVATE & SIGNED`, `PRIVATE & activation.exp=<now+3600>`, `PRIVATE & activation_signing.v1=true`,
	`PRIVATE & import.subject="e.x"`, `PRIVATE & import.subject="e.x" & activation.nats.subject="e.x"`, `PRIVATE & activation.nats.subject=">"`,
	`PRIVATE & export.revocations.<A:importer>=<now-1001>`, `PRIVATE & export.revocations.<A:stranger>=<now+0>`,
	`PRIVATE & activation_header.alg="ed25519"`, `PRIVATE & activation.nats.public_key="other"`,
	`activated=true & activation.exp=<now-60>`, `export.revocations.*=<now+0>`,
	// The importer's key in the subject.
	`export.subject="e.*" & export.account_token_position=2 & import.subject="e.<A:importer>"`,
	`export.subject="e.*.>" & export.account_token_position=2 & import.subject="e.<A:importer>.>" & import.local_subject="l.>"`,
	// Local subjects.
	`import.local_subject="l.>"`, `import.subject="e.x" & import.local_subject="l"`, `import.subject="e.*" & import.local_subject="l.*"`,
	`import.subject="e.*" & import.local_subject="l.$1"`, `import.subject="e.*.*" & import.local_subject="l.$2.$1"`,
	`PRIVATE & import.local_subject="l.>"`,
	// Mappings.
	`exporter.nats.mappings={"m.x":[{"subject":"e.x"}]}`, `importer.nats.mappings={"m.*":[{"subject":"e.$1"}]}`,
	`exporter.nats.mappings={"e.x":[{"subject":"m.x"}]}`, `importer.nats.mappings={"e.x":[{"subject":"m.x","weight":100}]}`,
	`exporter.nats.mappings={"l.*.*":[{"subject":"e.{{wildcard(2)}}.{{wildcard(1)}}"}]}`,
	`importer.nats.mappings={"l.>":[{"subject":"e.>"}]} => importer.nats.mappings=`,
	`import.name="public" => exporter.nats.mappings={"m.x":[{"subject":"e.y"}]}`,
	// Updates.
	`import= => import={"type":"stream","subject":"e.x","account":"<A:exporter>"} & export.type="stream"`,
	`export.subject="other" => export.subject="e.>"`, `export.token_req=true => export.token_req=false`,
	`export.token_req=true => activated=true`, `import.subject="e.x" => import.subject="e.y"`,
	`import.name="public" => import.local_subject="l.>"`, `PRIVATE & SIGNED => exporter.name="renamed"`,
	`PRIVATE & export.revocations.*=<now+0> => export.revocations=`,
	`PRIVATE & export.revocations.*=<now-500> => activation.iat=<now-10>`,
}

var crossingStreamImports = []string{`import.to="p"`, `import.subject="e.x" & import.to="p"`, `PRIVATE & import.to="p"`}

var crossingServiceImports = []string{
	`import.subject="l" & import.to="e.x"`, `import.subject="l.*" & import.to="e.*"`, `PRIVATE & import.subject="l" & import.to="e.x"`,
	`export.response_type="Singleton"`, `export.response_type="Stream"`, `export.response_type="Chunked"`, `import.share=true`,
}

var blockedImports = []string{
	`export=`, `import=`, `export.subject="e.x"`, `export.subject="e.*" & import.subject="e.x.y"`, `import.account="<A:unknown>"`,
	`export.type="stream" & import.type="service"`,
	// Activations.
	`export.token_req=true`, `PRIVATE & activation.exp=<now-60>`, `PRIVATE & activation.nbf=<now+3600>`,
	`PRIVATE & activation.sub="<A:stranger>"`, `PRIVATE & activation.iss="<A:stranger>"`, `PRIVATE & activation.iss="<A:exporter-signer>"`,
	`PRIVATE & activation.iss="<A:stranger>" & activation.nats.issuer_account="<A:exporter>"`,
	`PRIVATE & activation.iss="<O:operator>" & activation.nats.issuer_account="<A:exporter>"`,
	`PRIVATE & activation.nats.issuer_account="<A:stranger>"`, `PRIVATE & activation.nats.issuer_account="acme"`,
	`PRIVATE & activation.iss="<A:exporter-scoped>" & activation.nats.issuer_account="<A:exporter>"`,
	`PRIVATE & activation_signing.by="<A:stranger>"`, `PRIVATE & activation.nats.type="user"`,
	`PRIVATE & activation_header.crit=["a"]`, `PRIVATE & activation_header.b64=false`, `PRIVATE & activation.exp=-1`,
	`PRIVATE & activation_signing.v1=true & activation_header.alg="ed25519-nkey"`, `PRIVATE & activation.nats.version=`,
	`PRIVATE & activation_signing.v1=true & activation.nats.max="1"`, `PRIVATE & activation_signing.v1=true & activation.nats.src=[]`,
	`PRIVATE & activation.iss="<A:identity>" & activation.nats.issuer_account="<A:exporter>"`,
	`PRIVATE & activation.nats.subject="e.x"`, `PRIVATE & activation.nats.subject="other.>"`, `PRIVATE & activation.nats.kind=`,
	`PRIVATE & activation.nats.kind="stream" & import.type="service" & export.type="service"`,
	`PRIVATE & export.revocations.<A:importer>=<now-1000>`, `PRIVATE & export.revocations.*=<now+0>`,
	// The importer's key in the subject.
	`export.subject="e.*" & export.account_token_position=2 & import.subject="e.<A:stranger>"`,
	`export.subject="e.*" & export.account_token_position=2 & import.subject="e.*"`,
	// Updates.
	`import.name="public" => export=`, `import.name="public" => import=`, `import.name="public" => export.token_req=true`,
	`import.name="public" => export.subject="e.x"`, `PRIVATE => export.revocations.<A:importer>=<now+0>`, `PRIVATE => export.revocations.*=<now+0>`,
	`PRIVATE & SIGNED => exporter.nats.signing_keys=[]`, `PRIVATE => activation.exp=<now-60>`,
	`export.subject="e.*" & import.subject="e.x" => export.account_token_position=2`,
}
