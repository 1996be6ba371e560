package main

import "fmt"

// accountClaims is the change that makes a part an account without limits and without JetStream. For
// the part NAME, its key is A:NAME, its signing key A:NAME-signer, and its scoped key A:NAME-scoped.
func accountClaims(part string) string {
	return fmt.Sprintf(`%s={"iss":"<O:operator>","sub":"<A:%[1]s>","iat":<now-1000>,"name":"acme","nats":{
		"type":"account","version":2,"tags":["region:north"],"signing_keys":["<A:%[1]s-signer>"],
		"limits":{"subs":-1,"data":-1,"payload":-1,"imports":-1,"exports":-1,"wildcards":true,"conn":-1,"leaf":-1}}}`+and+
		`%[1]s_scope={"kind":"user_scope","key":"<A:%[1]s-scoped>","role":"member","template":{"subs":-1,"data":-1,"payload":-1}}`, part)
}

// userClaims is the change that makes a part a user without limits, issued by the key of an account.
func userClaims(part, account string) string {
	return fmt.Sprintf(`%s={"iss":"<A:%s>","sub":"<U:%[1]s>","iat":<now-1000>,"name":"alice","nats":{
		"type":"user","version":2,"tags":["team:red","team:blue"],"pub":{},"sub":{},"subs":-1,"data":-1,"payload":-1}}`, part, account)
}

// issuedBy is the change that has a key issue a user in the name of an account.
func issuedBy(part, key, account string) string {
	return fmt.Sprintf(`%s.iss="<A:%s>" & %[1]s.nats.issuer_account="<A:%[3]s>"`, part, key, account)
}

// scopedIn is the change that has the scoped key of an account issue a user, which then has no limits of its own.
func scopedIn(part, account string) string {
	return issuedBy(part, account+"-scoped", account) + fmt.Sprintf(` & %s.nats.subs= & %[1]s.nats.data= & %[1]s.nats.payload=`, part)
}

// unrestrictedUser is the change that makes a part a user to whom no default permissions apply.
func unrestrictedUser(part, account string) string {
	return userClaims(part, account) + and + issuedBy(part, account+"-signer", account) + and + part + `.nats.pub.allow=[">"]`
}
