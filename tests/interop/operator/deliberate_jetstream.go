package main

import (
	"slices"

	"github.com/nats-io/jwt/v2"
)

// limitsOfOneReplica returns the limits that the part account has for streams with one replica.
func limitsOfOneReplica(d *document) jwt.JetStreamLimits {
	limits := must(jwt.DecodeAccountClaims(d.token("account"))).Limits
	if len(limits.JetStreamTieredLimits) > 0 {
		return limits.JetStreamTieredLimits["R1"]
	}
	return limits.JetStreamLimits
}

// amendReplicas applies to the creation of a stream with several replicas.
func (t *trial) amendReplicas(outcome string) string {
	if t.amends(severalReplicas, slices.Contains([]string{noTier, tooManyStreams, maxBytesRequired}, outcome)) {
		return replicasNeedCluster
	}
	return outcome
}

// amendFirstMessage applies to the first message of a stream with a kind of storage.
func (t *trial) amendFirstMessage(outcome string, size int64, storage string, limits jwt.JetStreamLimits) string {
	limit := limits.DiskStorage
	if storage == "memory" {
		limit = limits.MemoryStorage
	}
	if t.amends(oversizedMessage, outcome == success && 0 < limit && limit < size) {
		return storageExceeded
	}
	return outcome
}

// amendAccountInfo applies to $JS.API.INFO of an account whose streams all have one replica.
func (t *trial) amendAccountInfo(info *document, limits jwt.JetStreamLimits) {
	tiers, _ := info.get("tiers").(object)
	// nats-server counts the older streams in a tier without a name, and omits R1 until that has a stream.
	if t.amends(olderStream, tiers[""] != nil) {
		delete(tiers, "")
		if tiers["R1"] == nil {
			info.set("tiers.R1.limits", shownLimits(limits))
		}
		for _, field := range usageFields {
			info.set("tiers.R1."+field, info.get(field))
		}
	}
	// With tiers, both servers show all limits of the whole account as 0.
	if len(tiers) == 0 {
		t.amendUnsetLimits(info, "limits.")
	}
	for tier := range tiers {
		if t.amends(unusableTier, !slices.Contains([]string{"R1", "R2", "R3", "R4", "R5"}, tier)) {
			delete(tiers, tier)
		} else {
			t.amendUnsetLimits(info, "tiers."+tier+".limits.")
		}
	}
}

func (t *trial) amendUnsetLimits(info *document, prefix string) {
	for _, field := range []string{"max_streams", "max_consumers"} {
		if t.amends(unsetLimit, info.get(prefix+field) == 0.0) {
			info.set(prefix+field, jwt.NoLimit)
		}
	}
}

// shownLimits returns limits in the form of $JS.API.INFO.
func shownLimits(limits jwt.JetStreamLimits) object {
	shown := func(limit int64) int64 {
		if limit == 0 {
			return jwt.NoLimit
		}
		return limit
	}
	return object{
		"max_memory": limits.MemoryStorage, "max_storage": limits.DiskStorage,
		"max_streams": shown(limits.Streams), "max_consumers": shown(limits.Consumer),
		"max_ack_pending": shown(limits.MaxAckPending), "max_bytes_required": limits.MaxBytesRequired,
		"memory_max_stream_bytes": shown(limits.MemoryMaxStreamBytes), "storage_max_stream_bytes": shown(limits.DiskMaxStreamBytes),
	}
}
