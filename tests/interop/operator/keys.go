package main

import (
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/nats-io/nkeys"
)

var keyPrefixes = map[byte]nkeys.PrefixByte{
	'O': nkeys.PrefixByteOperator, 'A': nkeys.PrefixByteAccount, 'U': nkeys.PrefixByteUser, 'X': nkeys.PrefixByteCurve,
}

// A keyring derives keys from the seed, its owner, and names such as A:account, whose letter is the
// kind of the key. Operator keys are the same in all keyrings.
type keyring struct {
	owner            string
	byName, byPublic map[string]*key
}

type key struct {
	name, public string
	private      ed25519.PrivateKey
	// Only a key of kind X has this, in place of private.
	curve nkeys.KeyPair
}

func newKeyring(owner string) *keyring {
	return &keyring{owner, map[string]*key{}, map[string]*key{}}
}

func (ring *keyring) key(name string) *key {
	if known := ring.byName[name]; known != nil {
		return known
	}
	owner, prefix := ring.owner, keyPrefixes[name[0]]
	if prefix == nkeys.PrefixByteOperator {
		owner = ""
	}
	secret, derived := sha256.Sum256(fmt.Appendf(nil, "%d/%s/%s", *seed, owner, name)), &key{name: name}
	if prefix == nkeys.PrefixByteCurve {
		derived.curve = must(nkeys.FromCurveSeed(must(nkeys.EncodeSeed(prefix, secret[:]))))
		derived.public = must(derived.curve.PublicKey())
	} else {
		derived.private = ed25519.NewKeyFromSeed(secret[:])
		derived.public = string(must(nkeys.Encode(prefix, derived.private.Public().(ed25519.PublicKey))))
	}
	ring.byName[name], ring.byPublic[derived.public] = derived, derived
	return derived
}

func (k *key) sign(text string) []byte { return ed25519.Sign(k.private, []byte(text)) }

// abbreviate replaces the public keys in a text with their names.
func (ring *keyring) abbreviate(text string) string {
	for public, k := range ring.byPublic {
		text = strings.ReplaceAll(text, public, "<"+k.name+">")
	}
	return text
}
