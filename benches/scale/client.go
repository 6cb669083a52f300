// Calls the Go library for the benchmark, as client.py calls the Python library.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"quorumd"
)

const long = 600 * time.Second

var (
	ctx     = context.Background()
	client  = quorumd.NewClient(os.Args[1])
	mirror  *quorumd.Mirror
	state   quorumd.State
	waiters []chan uint64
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

func noteToken(token *uint64) quorumd.Work {
	return func(_ context.Context, hold *quorumd.Hold) error {
		*token = hold.Token()
		return nil
	}
}

func lock(name string, slots int) (token uint64) {
	check(client.Lock(ctx, name, quorumd.LockOptions{TTL: long, Slots: slots}, noteToken(&token)))
	return token
}

func call(method string, arguments []any) any {
	text := func(index int) string { return arguments[index].(string) }
	switch method {
	case "put":
		must(client.Put(ctx, text(0), text(1)))
	case "get":
		if record := must(client.Get(ctx, text(0))); record != nil {
			return record.Value
		}
	case "delete":
		check(client.Delete(ctx, text(0)))
	case "mirror":
		mirror = must(client.Mirror(ctx, text(0), quorumd.MirrorOptions{}))
		state = mirror.State()
		return state.Values()
	case "next_mirrored":
		<-state.Changed()
		state = mirror.State()
		return state.Get(text(0))
	case "lock":
		return lock(text(0), 1)
	case "lead":
		var token uint64
		check(client.Lead(ctx, text(0), quorumd.LeadOptions{Grace: time.Second}, noteToken(&token)))
		return token
	case "join":
		turn := make(chan uint64, 1)
		waiters = append(waiters, turn)
		go func() { turn <- lock(text(1), int(arguments[2].(float64))) }()
	case "turns":
		tokens := make([]uint64, len(waiters))
		for index, turn := range waiters {
			tokens[index] = <-turn
		}
		return tokens
	default:
		check(fmt.Errorf("unknown method %q", method))
	}
	return nil
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var line []any
		err := input.Decode(&line)
		if err == io.EOF {
			return
		}
		check(err)
		check(output.Encode(call(line[0].(string), line[1:])))
	}
}
