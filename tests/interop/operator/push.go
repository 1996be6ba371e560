package main

import "encoding/json"

const (
	pushAccepted = "accepted"
	pushRefused  = "refused"
)

// administer sends a token to the resolver, and returns only whether it succeeded: the texts differ.
func (t *trial) administer(subject, token string) string {
	var response struct{ Data, Error *struct{} }
	check(json.Unmarshal(must(t.server.system.Request(subject, []byte(token), patience)).Data, &response))
	if response.Data != nil && response.Error == nil {
		return pushAccepted
	}
	return pushRefused
}

func (t *trial) push(d *document, part string) string {
	return t.administer("$SYS.REQ.CLAIMS.UPDATE", d.token(part))
}

// mustPush ends the trial if an account is refused.
func (t *trial) mustPush(d *document, parts ...string) {
	for _, part := range parts {
		if t.push(d, part) != pushAccepted {
			panic("the push of " + part + " is refused")
		}
	}
}

// reissue makes the next token of a part newer than the last.
func (d *document) reissue(part string) *document {
	d.set(part+".iat", json.Number(must(json.Marshal(must(d.get(part+".iat").(json.Number).Int64())+1))))
	return d
}

// deleteAccount asks for the deletion of the account A:account, with changes to the part deletion.
func (t *trial) deleteAccount(changes string) string {
	request := newDocument(t.keys, `deletion={"iss":"<O:operator>","sub":"<O:operator>","iat":<now-1>,
		"nats":{"accounts":["<A:account>"],"version":2}}`, changes)
	return t.administer("$SYS.REQ.CLAIMS.DELETE", request.token("deletion"))
}
