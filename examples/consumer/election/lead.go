// Package election runs work on one copy of a program at a time, through the local quorumd.
//
// Copy this folder into your module. It needs only the standard library, and follows the rules of
// "Lead for hours" in docs/guides/applications.md.
package election

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"time"
)

// Work is what the leader does. It must return within its grace once ctx is done. It must also be
// fenced with the token or idempotent, and start no processes, because the next leader begins as
// soon as this process has exited.
type Work func(ctx context.Context, token uint64) error

// Report receives failures, and each change of a standby's state. Set it before you call Lead.
var Report = func(name, state string) { log.Printf("election %s: %s", name, state) }

// Lead runs work whenever this call leads the election name. A leader whose host dies is replaced
// after ttl. Each call is a candidate of its own, so goroutines can lead many elections at once.
//
// Work that has failed or lost the leadership is started again. Lead hands over and returns nil
// when ctx is done, or when work returns nil without having been told to stop. Its only errors are
// those that keep it from starting, such as a ttl that is too short for the grace.
func Lead(ctx context.Context, name string, ttl, grace time.Duration, work Work) error {
	candidate, err := newCandidate(name, ttl, grace)
	if err != nil {
		return err
	}
	defer candidate.resign()

	for ctx.Err() == nil {
		stopAt := time.Now().Add(candidate.renewWithin) // Read the clock before the request.
		token, err := request("POST", candidate.path+"&wait=1s")
		if err != nil {
			candidate.standBy(ctx, err)
			continue
		}
		if ctx.Err() != nil || time.Now().After(stopAt) {
			continue
		}

		candidate.reported = ""
		wasStopped, err := candidate.lead(ctx, token, stopAt, work)
		if err == nil && !wasStopped {
			break
		}
		if err != nil && !(wasStopped && errors.Is(err, context.Canceled)) {
			Report(name, "the work has failed: "+err.Error())
			sleep(ctx, time.Second)
		}
	}
	return nil
}

type candidate struct {
	name string
	path string
	// The work is stopped this long after the last granted request was sent.
	renewWithin time.Duration
	renewEvery  time.Duration
	reported    string
}

func newCandidate(name string, ttl, grace time.Duration) (*candidate, error) {
	// A shorter ttl could not outlast a Raft election, and the sidecar refuses a longer one.
	shortest, longest := grace*6/5+1920*time.Millisecond, 12*time.Hour*6/5
	if shortest < 2*time.Second {
		shortest = 2 * time.Second
	}
	if grace < 0 {
		return nil, fmt.Errorf("the grace %v is negative", grace)
	}
	if ttl < shortest || ttl > longest {
		const text = "with a grace of %v, the ttl must be from %v to %v, not %v"
		return nil, fmt.Errorf(text, grace, shortest, longest, ttl)
	}

	id := make([]byte, 16) // Two copies with the same id could both lead.
	if _, err := rand.Read(id); err != nil {
		return nil, err
	}
	stepMs := ttl.Milliseconds() * 5 / 6
	path := fmt.Sprintf("/v1/lead/%s?for=%dms&ttl=%dms&id=%x&pid=%d",
		url.PathEscape(name), stepMs, ttl.Milliseconds(), id, os.Getpid())

	within := time.Duration(stepMs)*time.Millisecond - grace
	every := within / 8
	if every > 500*time.Millisecond {
		every = 500 * time.Millisecond
	}
	return &candidate{name: name, path: path, renewWithin: within, renewEvery: every}, nil
}

// lead runs the work under one token, and returns when the work and its renewals have ended.
func (c *candidate) lead(
	shutdown context.Context, token uint64, stopAt time.Time, work Work,
) (wasStopped bool, err error) {
	ctx, stop := context.WithCancel(shutdown)
	defer stop()

	// The renewals go on during a shutdown, until the work has ended.
	workEnded, renewalsEnded := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(renewalsEnded)
		c.renew(token, stopAt, stop, workEnded)
	}()
	defer func() {
		close(workEnded)
		<-renewalsEnded // A renewal that arrived after the DELETE would join the queue again.
	}()

	err = work(ctx, token)
	return ctx.Err() != nil, err
}

// renew requests steps until the work has ended, and calls stop if the leadership is lost before.
func (c *candidate) renew(token uint64, stopAt time.Time, stop func(), workEnded chan struct{}) {
	defer stop()
	timer := time.AfterFunc(time.Until(stopAt), stop) // Fires even while a request hangs.
	defer timer.Stop()

	pause := c.renewEvery
	for {
		select {
		case <-workEnded:
			return
		case <-time.After(pause):
		}
		sent := time.Now()
		if sent.After(stopAt) {
			return
		}

		renewed, err := request("POST", c.path) // wait would delay a 409.
		if err != nil && !errors.Is(err, errRefused) {
			pause = c.renewEvery * 2 / 5
			continue
		}
		if err != nil || renewed != token || !timer.Stop() {
			return
		}
		stopAt, pause = sent.Add(c.renewWithin), c.renewEvery
		timer.Reset(time.Until(stopAt))
	}
}

// standBy reports why no step was granted, and returns when the next request is due.
func (c *candidate) standBy(ctx context.Context, err error) {
	state, isRefused := "standing by", errors.Is(err, errRefused)
	if !isRefused {
		state += ": " + err.Error()
	}
	if state != c.reported {
		Report(c.name, state)
		c.reported = state
	}
	if !isRefused { // After a 409, the sidecar has already waited.
		sleep(ctx, time.Second)
	}
}

// resign hands over at once. Without it, the exit would count as a crash.
func (c *candidate) resign() {
	if _, err := request("DELETE", c.path); err != nil {
		Report(c.name, "cannot resign: "+err.Error())
	}
}

func sleep(ctx context.Context, length time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(length):
	}
}

var errRefused = errors.New("refused")

// Each election keeps a connection busy.
var transport = http.Transport{DialContext: dial, MaxIdleConnsPerHost: 1000}

var client = http.Client{Timeout: 5 * time.Second, Transport: &transport}

func dial(ctx context.Context, _, _ string) (net.Conn, error) {
	socket := os.Getenv("QUORUMD_SOCKET")
	if socket == "" {
		socket = "/run/quorumd/quorumd.sock"
	}
	return new(net.Dialer).DialContext(ctx, "unix", socket)
}

func request(method, path string) (token uint64, err error) {
	message, err := http.NewRequest(method, "http://q"+path, nil)
	if err != nil {
		return 0, err
	}
	response, err := client.Do(message)
	if err != nil {
		return 0, errors.Unwrap(err) // Leaves out the long URL.
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err
	}

	var body struct {
		Token  uint64
		Detail string
	}
	err = json.Unmarshal(text, &body)
	if response.StatusCode == http.StatusConflict {
		return 0, errRefused
	}
	if response.StatusCode != http.StatusOK {
		return 0, errors.New(body.Detail)
	}
	return body.Token, err
}
