// The driver of the Go library. mod.rs describes its commands and reports.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"quorumd"
)

const grace = 500 * time.Millisecond

var client = quorumd.NewClient("")

type call struct {
	id         string
	cancel     context.CancelFunc
	isFinished atomic.Bool
	hold       atomic.Pointer[quorumd.Hold]
}

func (c *call) say(at time.Time, words ...any) {
	fmt.Println(append([]any{at.UnixMilli(), c.id}, words...)...)
}

func (c *call) work(ctx context.Context, hold *quorumd.Hold) error {
	c.isFinished.Store(false)
	c.hold.Store(hold)
	c.say(time.Now(), "began", hold.Token())
	for !c.isFinished.Load() {
		at, step := time.Now(), "works"
		if ctx.Err() != nil {
			step = "stops"
		}
		c.say(at, step, hold.Remaining().Milliseconds())
		time.Sleep(50 * time.Millisecond)
	}
	c.say(time.Now(), "ended")
	return nil
}

func (c *call) mirror(ctx context.Context, prefix string) error {
	mirror, err := client.Mirror(ctx, prefix, quorumd.MirrorOptions{StaleAfter: time.Second})
	if err != nil {
		return err
	}
	for {
		state := mirror.State()
		var pairs []string
		for key, value := range state.Values() {
			pairs = append(pairs, key+"="+value)
		}
		sort.Strings(pairs)
		word := map[bool]string{false: "current", true: "stale"}[state.Stale]
		c.say(time.Now(), "is", word, strings.Join(pairs, ","))
		select {
		case <-state.Changed():
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (c *call) run(ctx context.Context, verb, name string, ttl time.Duration, slots int) {
	var err error
	switch verb {
	case "lock":
		err = client.Lock(ctx, name, quorumd.LockOptions{TTL: ttl, Grace: grace, Slots: slots}, c.work)
	case "lead":
		err = client.Lead(ctx, name, quorumd.LeadOptions{TTL: ttl, Grace: grace}, c.work)
	case "mirror":
		err = c.mirror(ctx, name)
	}
	c.say(time.Now(), "returned", outcome(err, "ok", quorumd.ErrHoldLost, "lost"))
}

func (c *call) write(key string) {
	_, err := client.Put(context.Background(), key, "", c.hold.Load().Fence())
	c.say(time.Now(), "write", outcome(err, "admitted", quorumd.ErrLockNotHeld, "refused"))
}

func outcome(err error, success string, known error, failure string) string {
	switch {
	case err == nil:
		return success
	case errors.Is(err, known):
		return failure
	}
	return err.Error()
}

func main() {
	if os.Getenv("QUORUMD_DRIVER") == "pid" {
		client = client.WithPID()
	}
	calls := map[string]*call{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		switch id, verb := words[0], words[1]; verb {
		case "cancel":
			calls[id].cancel()
		case "finish":
			calls[id].isFinished.Store(true)
		case "write":
			go calls[id].write(words[2])
		default:
			ttl, _ := time.ParseDuration(words[3] + "ms")
			slots, _ := strconv.Atoi(words[4])
			ctx, cancel := context.WithCancel(context.Background())
			calls[id] = &call{id: id, cancel: cancel}
			go calls[id].run(ctx, verb, words[2], ttl, slots)
		}
	}
}
