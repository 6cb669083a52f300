package quorumd

import "hash/maphash"

const shardCount = 128

var shardSeed = maphash.MakeSeed()

// A table maps keys to values, and is not modified once a reader can see it. Its successor shares
// all shards that a change leaves alone, so a change copies only a small part of a large prefix.
type table [shardCount]map[string]string

func shardOf(key string) uint64 {
	return maphash.String(shardSeed, key) % shardCount
}

// with returns the table that results from these events.
func (t table) with(events []record) *table {
	var isCopied [shardCount]bool
	for _, event := range events {
		key := event.key()
		index := shardOf(key)
		if !isCopied[index] {
			shard := make(map[string]string, len(t[index])+1)
			for key, value := range t[index] {
				shard[key] = value
			}
			t[index], isCopied[index] = shard, true
		}

		if event.Type == "delete" {
			delete(t[index], key)
		} else {
			t[index][key] = event.value()
		}
	}

	// Tables with the same keys must be equal, whatever was deleted from them.
	for index, shard := range t {
		if len(shard) == 0 {
			t[index] = nil
		}
	}
	return &t
}

// Get returns the value of a whole key, including the prefix, or "" if the key does not exist.
func (s State) Get(key string) string {
	value, _ := s.Lookup(key)
	return value
}

// Lookup is like Get, but also reports whether the key exists.
func (s State) Lookup(key string) (value string, exists bool) {
	if s.table != nil {
		value, exists = s.table[shardOf(key)][key]
	}
	return value, exists
}

// Values returns all keys and values in a new map.
func (s State) Values() map[string]string {
	values := map[string]string{}
	if s.table != nil {
		for _, shard := range s.table {
			for key, value := range shard {
				values[key] = value
			}
		}
	}
	return values
}
