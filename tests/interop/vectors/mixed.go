package main

import (
	"math"
	"math/rand/v2"
	"reflect"
	"strconv"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// The same cases in every run.
var chance = rand.New(rand.NewPCG(1, 2))

// mixed writes so many cases of each JSON format, in which some fields are set, some are not, and some
// are at their edges. Only these show what is left out of an object that lies within another.
func mixed(rounds int) {
	for round := range rounds {
		name := strconv.Itoa(round)
		emit("stream_info", name, mix[server.StreamInfo]())
		emit("consumer_info", name, mix[server.ConsumerInfo]())
		emit("pub_ack", name, mix[server.JSPubAckResponse]())
		bytes("assign_stream", name, encodeAddStreamAssignment(mix[streamAssignment]()))
		bytes("assign_consumer", name, encodeAddConsumerAssignment(mix[consumerAssignment]()))
		bytes("stream_purge", name, encodeStreamPurge(mix[streamPurge]()))
		bytes("msg_delete", name, encodeMsgDelete(mix[streamMsgDelete]()))
	}
}

func mix[T any]() *T {
	var value T
	fill(&value)
	vary(reflect.ValueOf(&value).Elem())
	return &value
}

func oneOf[T any](values ...T) T {
	return values[chance.IntN(len(values))]
}

// vary changes a value that has every field set.
func vary(v reflect.Value) {
	if v.Type() == reflect.TypeFor[time.Time]() {
		east := moment.In(time.FixedZone("", 5*3600+45*60)).Truncate(time.Millisecond)
		v.Set(reflect.ValueOf(oneOf(moment, east, time.Time{}, time.Unix(0, 0).UTC())))
	}
	if _, fixed := fixedValues[v.Type()]; fixed {
		return
	}
	switch v.Kind() {
	case reflect.Int, reflect.Int32, reflect.Int64:
		most := int64(math.MaxInt64) >> (64 - v.Type().Bits())
		v.SetInt(oneOf(1, -1, most, -most-1))
	case reflect.Uint16, reflect.Uint64:
		v.SetUint(oneOf[uint64](1, math.MaxUint64))
	case reflect.Pointer:
		vary(v.Elem())
	case reflect.Slice:
		v.SetLen(chance.IntN(v.Len() + 1))
		for i := range v.Len() {
			vary(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			varyField(v.Field(i), v.Type().Field(i))
		}
	}
}

func varyField(v reflect.Value, field reflect.StructField) {
	// A server has these always.
	needed := field.Name == "Config" || field.Name == "Storage" || field.Anonymous
	switch {
	case !field.IsExported():
	case !needed && chance.IntN(3) == 0:
		v.SetZero()
	case field.Name == "BatchSize": // A server counts it: never below zero.
	case v.Kind() == reflect.Slice && (field.Name == "Peers" || field.Name == "Msgs"):
		// Empty lists of these are read, and written as absent ones.
	default:
		vary(v)
	}
}
