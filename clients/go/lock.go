package quorumd

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// NoWait is the [LockOptions.Wait] with which Lock returns at once if the lock is taken.
const NoWait time.Duration = -1

// LockOptions are the options of [Client.Lock].
type LockOptions struct {
	// TTL is how long the lock stays taken after this process stops renewing it, from 1 s to 24 h.
	// It does not limit the work. The default is 10 s.
	TTL time.Duration
	// Grace is the time that the work needs to stop. Its context is cancelled at least this long
	// before another caller can hold. The default is a tenth of TTL, and the limit is a third.
	Grace time.Duration
	// Wait limits the time in the queue, but not the work. The default is no limit. Any negative
	// value, such as time.Until of a past deadline, is like NoWait.
	Wait time.Duration
	// Slots makes the lock a semaphore for this many holders. All callers must pass the same number.
	Slots int
	// Shared lets the caller hold the lock together with other shared callers.
	Shared bool
	// Info is a description that operators can read.
	Info string
}

// Lock waits for its turn, runs work under the lock, and releases the lock when work has returned.
// Each call is a holder of its own, so the lock also excludes other goroutines and is not reentrant.
//
// If the lock is lost, Lock cancels the work's context, and returns an error that matches
// [ErrHoldLost], even if the work returns nil. Otherwise it returns the work's result. When ctx is
// done, a waiter leaves the queue, and a holder keeps the lock until its work has returned.
func (c *Client) Lock(ctx context.Context, name string, options LockOptions, work Work) error {
	subject := fmt.Sprintf("lock %q", name)
	if name == "" {
		return wrap(subject, errEmptyName)
	}
	if err := options.complete(); err != nil {
		return wrap(subject, err)
	}

	waitUntil := never
	if now := c.now(); options.Wait != 0 && options.Wait < never-now-refuseWithin {
		waitUntil = now + options.Wait
	}
	reporter := &reporter{client: c, subject: subject}

	for pauses := (backoff{}); ctx.Err() == nil; pauses.sleep(ctx) {
		entry := c.enter(name, options, waitUntil)
		hold, err := entry.await(ctx, reporter)
		if err == nil {
			return entry.run(hold, work)
		}

		_ = leave(entry.release)
		// A waiter whose lease has ended, for example during a pause, joins the queue again.
		if !errors.Is(err, errLeaseNotFound) {
			return wrap(subject, err)
		}
	}
	return wrap(subject, ctx.Err())
}

// complete fills in the defaults.
func (o *LockOptions) complete() error {
	if o.TTL == 0 {
		o.TTL = 10 * time.Second
	}
	if o.Grace == 0 {
		o.Grace = o.TTL / 10
	}
	if o.Wait < 0 {
		o.Wait = NoWait
	}

	switch {
	case o.TTL < time.Second || o.TTL > 24*time.Hour:
		return fmt.Errorf("a TTL of %v is invalid: use 1s to 24h", o.TTL)
	case o.Grace < 0:
		return fmt.Errorf("a Grace of %v is negative", o.Grace)
	case o.Grace > o.TTL/3:
		return fmt.Errorf("a Grace of %v needs a TTL of at least %v", o.Grace, 3*o.Grace)
	case o.Slots < 0:
		return fmt.Errorf("%d Slots are negative", o.Slots)
	}
	return nil
}

func (o *LockOptions) renewEvery() time.Duration {
	return shorter(o.TTL/10, 5*time.Second)
}

// waiterSilenceMax allows for one missed message.
func (o *LockOptions) waiterSilenceMax() time.Duration {
	return 2*shorter(o.TTL/3, 3*time.Second) + time.Second
}
