package quorumd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"time"
)

const (
	// How long the sidecar delays the refusal of a standby.
	standbyWait = 2 * time.Second
	// The shortest time from a standby's request to its repetition, which can fail at once.
	repeatAfter = 200 * time.Millisecond
)

// LeadOptions are the options of [Client.Lead].
type LeadOptions struct {
	// Grace is the time that the work needs to stop. Its context is cancelled at least this long
	// before another copy can lead. The default is one second.
	Grace time.Duration
	// TTL is the time after which a leader is replaced if its host dies. The default is 7.8 s plus
	// 1.2 times Grace. With a shorter one, a shorter outage stops a healthy leader.
	TTL time.Duration
	// Value is published while this copy leads, such as its address.
	Value string
}

// Lead runs work whenever this call leads the election. Each call is a candidate of its own.
//
// If the leadership is lost, Lead cancels the work's context, waits for the work to return, logs
// the loss, and campaigns again. It outlasts any outage.
//
// If the work returns without a loss, Lead hands over and returns the work's result. When ctx is
// done, Lead keeps renewing until the work has returned, hands over, and returns the work's error,
// a loss, or else ctx.Err(). It also returns errors that no retry can help, such as missing rights.
func (c *Client) Lead(ctx context.Context, name string, options LeadOptions, work Work) error {
	subject := fmt.Sprintf("lead %q", name)
	if name == "" {
		return wrap(subject, errEmptyName)
	}
	if options.Grace == 0 {
		options.Grace = time.Second
	}
	times, err := newTiming(options.Grace, options.TTL)
	if err != nil {
		return wrap(subject, err)
	}
	if err := ctx.Err(); err != nil {
		return err
	}

	candidate := &candidate{
		client:   c,
		name:     name,
		id:       randomID(),
		value:    options.Value,
		timing:   times,
		reporter: reporter{client: c, subject: subject},
	}
	return candidate.run(ctx, work)
}

type candidate struct {
	client *Client
	name   string
	// Two candidates with the same id could both lead.
	id    string
	value string
	timing
	reporter
}

// A step is the outcome of one request to lead.
type step struct {
	Token      uint64 `json:"token"`
	PIDIgnored string `json:"pid_ignored"`
	sent       time.Duration
	err        error
}

func (c *candidate) run(ctx context.Context, work Work) error {
	var resignation *request
	defer func() {
		if resignation == nil {
			resignation = c.departure()
		}
		_ = leave(func(ctx context.Context) error { return c.client.retry(ctx, resignation, nil) })
	}()

	for {
		first, err := c.campaign(ctx)
		if err != nil {
			return err
		}

		// If the work fails or panics, this request hands over but keeps the host in the list of
		// services, so that operators miss it.
		resignation = newRequest(http.MethodDelete, "/v1/elections/", c.name)
		resignation.query.Set("token", strconv.FormatUint(first.Token, 10))
		err, loss := c.lead(ctx, first, work)
		if loss == nil && err != nil && !errors.Is(err, ctx.Err()) {
			return err
		}
		resignation = nil

		switch {
		case loss == nil && err != nil:
			return err
		case loss == nil:
			return ctx.Err()
		case ctx.Err() != nil:
			return join(loss, err)
		}
		c.client.log(join(loss, err))
	}
}

// departure returns the request that ends the step and leaves the queue.
func (c *candidate) departure() *request {
	r := newRequest(http.MethodDelete, "/v1/lead/", c.name)
	r.query.Set("id", c.id)
	return r
}

// campaign returns a step that is fresh enough to begin the work.
func (c *candidate) campaign(ctx context.Context) (step, error) {
	wasRefused, wasLate := false, false
	for ctx.Err() == nil {
		next := c.awaitTurn(ctx)
		isRefused := errors.Is(next.err, ErrLockHeld)
		switch {
		case ctx.Err() != nil:
			continue
		case next.err == nil && c.client.now()-next.sent < c.firstStepAgeMax():
			c.client.reportIgnoredPID(next.PIDIgnored)
			return next, nil
		case next.err == nil && wasLate:
			c.makeWay()
			wasLate = false
		case next.err == nil:
			wasLate = true
		case isRefused:
		case isTransient(next.err):
			// A wrong socket path must not look like a healthy standby.
			c.report(next.err)
		default:
			return step{}, wrap(c.subject, next.err)
		}

		// An early refusal means that it is this candidate's turn, so only a second one pauses.
		isEarly := c.client.now()-next.sent < repeatAfter
		if isEarly && (wasRefused || !isRefused) {
			sleep(ctx, next.sent+repeatAfter-c.client.now())
		}
		wasRefused = isRefused && isEarly
	}
	return step{}, ctx.Err()
}

// makeWay leaves the queue. Steps that are always late would begin no work, but keep others out.
func (c *candidate) makeWay() {
	c.report(errors.New("its steps arrive too late to begin the work, so it lets others lead"))
	departure := c.departure()
	_ = leave(func(ctx context.Context) error { return c.client.send(ctx, departure, nil) })
	// The DELETE may still arrive, and must not end a later step.
	c.id = randomID()
}

// awaitTurn sends one waiting request.
func (c *candidate) awaitTurn(ctx context.Context) step {
	open, abort := context.WithCancel(context.Background())
	defer abort()
	outcome := make(chan step, 1)
	go func() { outcome <- c.request(open, standbyWait) }()

	select {
	case next := <-outcome:
		return next
	case <-ctx.Done():
	}

	// An aborted request could arrive after the last DELETE, and join the queue again. So an
	// earlier DELETE ends the wait, and the last one follows the response.
	defer time.AfterFunc(leaveWithin, abort).Stop()
	_ = c.client.send(open, c.departure(), nil)
	return <-outcome
}

func (c *candidate) request(ctx context.Context, wait time.Duration) step {
	r := newRequest(http.MethodPost, "/v1/lead/", c.name)
	r.query.Set("id", c.id)
	r.query.Set("for", durationText(c.step()))
	if c.ttl != 0 {
		r.query.Set("ttl", durationText(c.ttl))
	}
	if c.value != "" {
		r.query.Set("value", c.value)
	}
	if c.client.sendsPID {
		r.query.Set("pid", strconv.Itoa(os.Getpid()))
	}
	if wait != 0 {
		r.query.Set("wait", durationText(wait))
		r.wait = wait
	}

	outcome := step{sent: c.client.now()}
	outcome.err = c.client.send(ctx, r, &outcome)
	return outcome
}

// lead runs the work under one token, and returns when the work and its renewals have ended.
func (c *candidate) lead(ctx context.Context, first step, work Work) (err, loss error) {
	hold := c.client.newHold(ctx, ElectionFence(c.name, first.Token), first.sent+c.step(), c.grace)

	open, abort := context.WithCancel(context.Background())
	defer abort()
	renewing, ended := context.WithCancel(open)
	// After a loss, the renewals can outlast a change of the id.
	renewer := *c
	go func() {
		defer ended()
		renewer.renew(open, hold, first.sent)
	}()
	defer func() {
		// A renewal that arrived after the DELETE would join the queue again.
		if loss == nil {
			sleep(renewing, leaveWithin)
		}
	}()

	return hold.run(work)
}

// renew requests steps until the hold is lost or its work has returned.
func (c *candidate) renew(open context.Context, hold *Hold, firstSent time.Duration) {
	due := firstSent + c.renewEvery()
	for sleep(hold.valid, due-c.client.now()) && hold.Check() == nil {
		// A wait would delay a refusal.
		next := c.request(open, 0)
		due = next.sent + c.renewEvery()
		switch {
		case next.err == nil && next.Token == hold.Token():
			hold.extend(next.sent + c.step())
		case next.err == nil:
			hold.lose(fmt.Errorf("its candidate has the new token %d", next.Token))
		case isTransient(next.err):
			due = next.sent + c.retryEvery()
		default:
			hold.lose(next.err)
		}
	}
}
