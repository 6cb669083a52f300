package quorumd

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"sync"
	"time"
)

const (
	never = time.Duration(math.MaxInt64)
	// The sidecar ends a wait, unless it hangs. Its response has this long to arrive.
	refuseWithin = 2 * time.Second
	// A keepalive that hangs does not delay the next ones, up to this number.
	openKeepalivesMax = 4
)

// An entry is one call's place in the queue, with a lease of its own.
//
// Only the end of the lease or the holder's deadline ends it. The stream merely brings news, and
// is opened again whenever it breaks.
type entry struct {
	client    *Client
	name      string
	options   LockOptions
	waitUntil time.Duration
	// active is done when the release begins.
	active context.Context
	stop   context.CancelFunc
	// changed wakes await.
	changed chan struct{}
	// entered is closed when the lease is known, or follow has given up.
	entered chan struct{}

	mutex sync.Mutex
	lease string
	// token is zero until it is this entry's turn. A waiter's token can still change.
	token    uint64
	deadline time.Duration
	hold     *Hold
	heardAt  time.Duration
	// trouble is why the stream is interrupted, and failure is why the wait is over.
	trouble    error
	failure    error
	pidIgnored string
	isLeaving  bool
}

func (c *Client) enter(name string, options LockOptions, waitUntil time.Duration) *entry {
	e := &entry{client: c, name: name, options: options, waitUntil: waitUntil}
	e.active, e.stop = context.WithCancel(context.Background())
	e.changed, e.entered = make(chan struct{}, 1), make(chan struct{})
	go e.follow()
	return e
}

// update changes the entry, and passes the news on to the waiter or the holder.
func (e *entry) update(change func()) {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	change()
	if e.hold != nil {
		e.hold.extend(e.deadline)
	}
	select {
	case e.changed <- struct{}{}:
	default:
	}
}

// await returns the hold when it is this entry's turn, and the lease has time for a renewal.
func (e *entry) await(ctx context.Context, reporter *reporter) (*Hold, error) {
	timeout := never
	if e.waitUntil != never {
		timeout = e.waitUntil + refuseWithin - shorter(e.client.now(), e.waitUntil)
	}
	timer := time.NewTimer(timeout)
	defer timer.Stop()

	for {
		isOverdue := false
		select {
		case <-e.changed:
		case <-timer.C:
			isOverdue = true
		case <-ctx.Done():
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}

		e.mutex.Lock()
		remaining := e.deadline - e.options.Grace - e.client.now()
		if e.failure == nil && e.token != 0 && remaining > e.options.renewEvery() {
			e.hold = e.client.newHold(ctx, LockFence(e.name, e.token), e.deadline, e.options.Grace)
		}
		hold, trouble, failure, pidIgnored := e.hold, e.trouble, e.failure, e.pidIgnored
		e.mutex.Unlock()

		e.client.reportIgnoredPID(pidIgnored)
		switch {
		case hold != nil || failure != nil:
			return hold, failure
		case isOverdue && trouble == nil:
			return nil, errors.New("the wait is over, and the sidecar does not respond")
		case trouble != nil && (isOverdue || e.client.now() >= e.waitUntil):
			return nil, trouble
		case trouble != nil:
			reporter.report(trouble)
		}
	}
}

// run calls the work, and then releases the lock, even after a panic.
func (e *entry) run(hold *Hold, work Work) (err error) {
	var loss error
	defer func() {
		// Somebody else has ended the lease before its time, perhaps while the work still ran.
		wasEnded := errors.Is(leave(e.release), errLeaseNotFound)
		if loss == nil && wasEnded && e.client.now() < hold.finalDeadline() {
			loss = hold.lossBy(errLeaseNotFound)
		}
		if loss != nil {
			err = join(loss, err)
		}
	}()

	err, loss = hold.run(work)
	return err
}

// release ends the lease, and with it the entry.
func (e *entry) release(ctx context.Context) error {
	e.update(func() { e.isLeaving = true })

	// A request that is still open may create a lease, which only its response names.
	timer := time.NewTimer(shorter(e.options.TTL, retryFor))
	defer timer.Stop()
	select {
	case <-e.entered:
	case <-timer.C:
	}
	e.stop()

	e.mutex.Lock()
	lease, failure := e.lease, e.failure
	e.mutex.Unlock()
	if lease == "" || errors.Is(failure, ErrLockHeld) {
		return nil
	}
	r := newRequest(http.MethodDelete, "/v1/leases/", lease)
	return e.client.retry(ctx, r.appliedOnce(), nil)
}

// follow keeps a stream open. A holder needs one too, which tells a restarted sidecar its pid.
func (e *entry) follow() {
	var once sync.Once
	noteEntered := func() { once.Do(func() { close(e.entered) }) }
	defer noteEntered()

	first := newRequest(http.MethodPost, "/v1/locks/", e.name).appliedOnce()
	mayExist, isOver := false, false
	var pauses backoff
	for !isOver {
		sent := e.client.now()
		r := e.request(first)
		err := e.client.stream(e.active, r, e.options.waiterSilenceMax(),
			func(next *message) time.Duration {
				defer noteEntered()
				pauses, mayExist = backoff{}, true
				return e.take(next, sent)
			})

		mayExist = mayExist || !isUnapplied(err)
		isOver = e.interrupt(err) || !pauses.sleep(e.active)
		e.mutex.Lock()
		isOver = isOver || e.isLeaving && !mayExist
		e.mutex.Unlock()
	}
}

// request returns the request that creates the entry or finds it again.
func (e *entry) request(first *request) *request {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	r, body := first, map[string]any{"bind": "none", "ttl": durationText(e.options.TTL)}
	if e.lease != "" {
		r = newRequest(http.MethodPost, "/v1/locks/", e.name)
		body = map[string]any{"lease": e.lease}
	}
	if e.client.sendsPID {
		r.query.Set("pid", "self")
	}
	if e.options.Slots != 0 {
		body["slots"] = e.options.Slots
	}
	if e.options.Shared {
		body["mode"] = "shared"
	}
	if e.options.Info != "" {
		body["info"] = e.options.Info
	}
	if e.waitUntil != never && e.hold == nil {
		body["wait"] = durationText(e.waitUntil - shorter(e.client.now(), e.waitUntil))
	}

	text, _ := json.Marshal(body) // Strings and numbers cannot fail.
	r.header.Set("Content-Type", "application/json")
	r.body = string(text)
	return r
}

// take notes a message, and returns how long the stream may be silent after it.
func (e *entry) take(next *message, sent time.Duration) (silence time.Duration) {
	isTurn := next.State == "held" || next.State == "at_risk"
	e.update(func() {
		if e.lease == "" && next.Lease != "" {
			e.lease, e.pidIgnored = next.Lease, next.pidIgnored
			go e.renew(next.Lease, sent)
		}

		e.trouble, e.heardAt = nil, e.client.now()
		if isTurn {
			e.token = next.Token
			// The message may have waited in a buffer, so it counts from the request.
			e.extend(sent + trusted(next.ValidForMs))
		} else if next.State == "waiting" {
			e.token = 0
		}
		if e.hold != nil && e.token != e.hold.Token() {
			e.hold.lose(errors.New("its queue entry was released"))
		}

		silence = never
		if e.token == 0 {
			silence = e.options.waiterSilenceMax()
		}
	})
	return silence
}

func (e *entry) extend(deadline time.Duration) {
	if deadline > e.deadline {
		e.deadline = deadline
	}
}

// interrupt notes why a stream has ended, and reports whether the entry is over.
func (e *entry) interrupt(err error) (isOver bool) {
	e.update(func() {
		e.trouble = err
		if e.hold == nil {
			e.token = 0 // The next stream says whether it is still this entry's turn.
		}
		if errors.Is(err, errLeaseNotFound) || e.hold == nil && !isTransient(err) {
			e.fail(err)
		}
		isOver = e.failure != nil
	})
	return isOver
}

func (e *entry) fail(err error) {
	if e.failure == nil {
		e.failure = err
	}
	if e.hold != nil {
		e.hold.lose(errLeaseNotFound)
	}
}

// renew sends keepalives until the release or a loss. A lost lease must expire, so that work that
// ignores its context cannot block the lock for ever.
func (e *entry) renew(lease string, sent time.Duration) {
	open := make(chan struct{}, openKeepalivesMax)
	for sleep(e.active, sent+e.options.renewEvery()-e.client.now()) {
		sent = e.client.now()
		e.mutex.Lock()
		isOver := e.failure != nil || e.hold != nil && e.hold.Check() != nil
		// A waiter that cannot hear of its turn must not block the queue.
		isDeaf := e.token == 0 && sent-e.heardAt > e.options.TTL
		e.mutex.Unlock()
		if isOver {
			return
		}
		if isDeaf {
			continue
		}

		select {
		case open <- struct{}{}:
			go func() {
				e.keepAlive(lease)
				<-open
			}()
		default:
		}
	}
}

func (e *entry) keepAlive(lease string) {
	r := newRequest(http.MethodPost, "/v1/leases/", lease)
	r.path += "/keepalive"

	var renewed message
	sent := e.client.now()
	err := e.client.send(e.active, r, &renewed)
	e.update(func() {
		if err == nil {
			e.extend(sent + trusted(renewed.ValidForMs))
		} else if errors.Is(err, errLeaseNotFound) {
			e.fail(err)
		}
	})
}
