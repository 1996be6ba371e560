package main

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"strings"
)

// connect sends CONNECT for the user in a part of the document. The document's part connect holds
// further fields, and its part nonce says how to sign:
//
//	nonce.by        the public key that signs in place of the user
//	nonce.text      what to sign in place of the nonce
//	nonce.padded    use the standard alphabet of base64, with padding
//	nonce.suffix    text to append to the signature
//
// The part line has in line.length the bytes to which the connection's name fills the arguments.
func (t *trial) connect(name string, d *document, part string) *client {
	return t.connectTo(t.server.address, name, d, part)
}

func (t *trial) connectTo(address, name string, d *document, part string) *client {
	c := dial(name, address)
	t.clients = append(t.clients, c)
	nonce, isReplaced := d.get("nonce.text").(string)
	if !isReplaced {
		nonce = c.info.Nonce
	}
	signature := d.signer("nonce.by", part+".sub").sign(nonce)
	fields := object{"verbose": false, "protocol": 1, "headers": true, "echo": false, "jwt": d.token(part), "sig": encode(signature) + d.text("nonce.suffix")}
	if d.get("nonce.padded") != nil {
		fields["sig"] = base64.StdEncoding.EncodeToString(signature)
	}
	changed, _ := d.get("connect").(object)
	maps.Copy(fields, changed)
	// A null removes a field.
	maps.DeleteFunc(fields, func(_ string, value any) bool { return value == nil })
	if length, isSet := d.get("line.length").(json.Number); isSet {
		fields["name"] = ""
		fields["name"] = strings.Repeat("x", int(must(length.Int64()))-len(must(json.Marshal(fields))))
	}
	c.send("CONNECT %s", must(json.Marshal(fields)))
	c.write()
	return c
}

// logIn records the outcome of a login, and returns nil if it is refused.
func (t *trial) logIn(name string, d *document, part string) *client {
	return t.finishLogin(t.connect(name, d, part))
}

func (t *trial) finishLogin(c *client) *client {
	isAdmitted := c.flush()
	t.record(c.name+", login", loginOutcome(c, isAdmitted))
	if !isAdmitted {
		t.refused++
		return nil
	}
	t.admitted++
	return c
}

func loginOutcome(c *client, isAdmitted bool) string {
	events := c.take()
	if isAdmitted {
		events = append([]string{"admitted"}, events...)
	}
	return strings.Join(events, ", ")
}

// mustLogIn ends the trial if the login is refused.
func (t *trial) mustLogIn(d *document, part string) *client {
	c := t.logIn(part, d, part)
	if c == nil {
		panic("the login of " + part + " is refused")
	}
	return c
}
