// An auth callout service whose responses the clients dictate.
//
//	callout keys                            prints new keys as JSON
//	callout URL ISSUER_SEED [XKEY_SEED]     serves until its input ends
//
// It prints "ready", and then the claims of each request, once the JWT library has validated them.
// It admits every client to the account APP. The name of a client's connection is a JSON list of
// changes to that response: see response.go.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

type service struct {
	issuer nkeys.KeyPair
	// Nil if requests are not encrypted.
	xkey nkeys.KeyPair
}

func (s service) handle(message *nats.Msg) {
	token, serverXKey := message.Data, message.Header.Get("Nats-Server-Xkey")
	if s.xkey != nil {
		token = must(s.xkey.Open(token, serverXKey))
	}
	request := must(jwt.DecodeAuthorizationRequestClaims(string(token)))
	results := jwt.CreateValidationResults()
	request.Validate(results)
	if !results.IsEmpty() || request.Issuer != request.Server.ID || request.Server.XKey != serverXKey {
		log.Fatalf("invalid request: %v\n%v", results.Issues, request)
	}
	fmt.Println(string(must(json.Marshal(request))))
	for _, response := range s.responses(request) {
		check(message.Respond(response))
	}
}

func printKeys() {
	keys := map[string]string{}
	pairs := map[string]nkeys.KeyPair{"issuer": must(nkeys.CreateAccount()), "xkey": must(nkeys.CreateCurveKeys())}
	for name, pair := range pairs {
		keys[name] = must(pair.PublicKey())
		keys[name+"_seed"] = string(must(pair.Seed()))
	}
	check(json.NewEncoder(os.Stdout).Encode(keys))
}

func main() {
	if os.Args[1] == "keys" {
		printKeys()
		return
	}
	s := service{issuer: must(nkeys.FromSeed([]byte(os.Args[2])))}
	if len(os.Args) > 3 {
		s.xkey = must(nkeys.FromCurveSeed([]byte(os.Args[3])))
	}
	connection := must(nats.Connect(os.Args[1]))
	must(connection.Subscribe("$SYS.REQ.USER.AUTH", s.handle))
	check(connection.Flush())
	fmt.Println("ready")
	must(io.Copy(io.Discard, os.Stdin))
}
