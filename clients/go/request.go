package quorumd

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"
)

const (
	// The sidecar waits 5 s for the cluster, and its response needs time to arrive.
	respondWithin = 7 * time.Second
	// How long a read, a write or the start of a mirror outlasts an outage.
	retryFor = 30 * time.Second
	// How long a call that ends waits for its release. The lease also expires by itself.
	leaveWithin = 3 * time.Second
)

// A request can be sent several times.
type request struct {
	method string
	path   string
	query  url.Values
	header http.Header
	body   string
	// wait is the time for which the sidecar may delay its response on purpose.
	wait time.Duration
}

func newRequest(method, route, name string) *request {
	header := http.Header{"Accept": {"application/json"}, "User-Agent": {"quorumd-go"}}
	path := route + url.PathEscape(name)
	return &request{method: method, path: path, query: url.Values{}, header: header}
}

// appliedOnce lets the cluster recognize each repetition of the request.
func (r *request) appliedOnce() *request {
	// With the canonical spelling, the transport would repeat the request by itself, and hide that
	// the first one was sent.
	r.header["idempotency-key"] = []string{randomID()}
	return r
}

func randomID() string {
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		panic("quorumd: the kernel provides no random numbers: " + err.Error())
	}
	return hex.EncodeToString(id[:])
}

func durationText(length time.Duration) string {
	return fmt.Sprintf("%dms", length.Milliseconds())
}

// open returns a successful response, whose body is still to be read.
func (c *Client) open(ctx context.Context, r *request) (*http.Response, error) {
	target := "http://quorumd" + r.path + "?" + r.query.Encode()
	message, err := http.NewRequestWithContext(ctx, r.method, target, strings.NewReader(r.body))
	if err != nil {
		return nil, err
	}
	message.Header = r.header.Clone()

	response, err := c.transport.RoundTrip(message)
	if err != nil {
		return nil, err
	}
	if response.StatusCode < 300 {
		return response, nil
	}

	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	problem := &Problem{Status: response.StatusCode}
	if json.Unmarshal(text, problem) != nil {
		problem.Detail = response.Status
	}
	return nil, problem
}

// send sends the request once, and decodes the response into result unless that is nil.
func (c *Client) send(ctx context.Context, r *request, result any) error {
	limited, cancel := context.WithTimeout(ctx, r.wait+respondWithin)
	defer cancel()

	var text []byte
	response, err := c.open(limited, r)
	if err == nil {
		defer response.Body.Close()
		text, err = io.ReadAll(response.Body)
	}
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return fmt.Errorf("the sidecar did not respond within %v", r.wait+respondWithin)
	}
	if err != nil || result == nil {
		return err
	}
	return wrap("the response is invalid", json.Unmarshal(text, result))
}

// retry repeats the request after transient errors, for retryFor or until ctx is done.
func (c *Client) retry(ctx context.Context, r *request, result any) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	giveUp, mayBeApplied := c.now()+retryFor, false
	var pauses backoff
	for {
		err := c.send(ctx, r, result)
		if err == nil {
			return nil
		}
		mayBeApplied = mayBeApplied || r.method != http.MethodGet && !isUnapplied(err)

		// The clock is read after the pause, in which the process may have been stopped for so long
		// that the cluster has forgotten the idempotency key.
		if isTransient(err) && pauses.sleep(ctx) && c.now() < giveUp {
			continue
		}
		if isTransient(err) {
			err = join(err, ctx.Err())
		}
		// A fence that has refused the retry also refuses an earlier attempt that is still on its way.
		if mayBeApplied && !errors.Is(err, ErrLockNotHeld) {
			return join(ErrMaybeApplied, err)
		}
		return err
	}
}

// isUnapplied reports whether an attempt has certainly changed nothing.
func isUnapplied(err error) bool {
	var problem *Problem
	if errors.As(err, &problem) {
		return problem.Status != http.StatusGatewayTimeout
	}
	var failure *net.OpError
	return errors.As(err, &failure) && failure.Op == "dial"
}

// leave sends a release, and waits for it even if the caller's context is done. If that takes longer
// than leaveWithin, it returns nil and the release continues in the background.
func leave(release func(context.Context) error) error {
	outcome := make(chan error, 1)
	go func() { outcome <- release(context.Background()) }()

	timer := time.NewTimer(leaveWithin)
	defer timer.Stop()
	select {
	case err := <-outcome:
		return err
	case <-timer.C:
		return nil
	}
}

// A backoff makes each pause between attempts twice as long, up to a second.
type backoff struct{ last time.Duration }

func (b *backoff) sleep(ctx context.Context) bool {
	b.last = shorter(2*b.last, time.Second)
	if b.last == 0 {
		b.last = 100 * time.Millisecond
	}
	return sleep(ctx, b.last)
}

// A message is one line of a lock's stream or of a watch.
type message struct {
	Problem

	State      string `json:"state"`
	Token      uint64 `json:"token"`
	Lease      string `json:"lease"`
	ValidForMs int64  `json:"valid_for_ms"`
	Reason     string `json:"reason"`
	pidIgnored string

	Type     string   `json:"type"`
	Revision uint64   `json:"revision"`
	Keys     []record `json:"keys"`
	Events   []record `json:"events"`
}

// stream passes each message of the response to take, and returns why the stream has ended. The
// first message may take as long as silence, and take returns that limit for the next one, or
// zero if it finds that the limit has already passed.
func (c *Client) stream(
	ctx context.Context, r *request, silence time.Duration, take func(*message) time.Duration,
) error {
	limited, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.AfterFunc(silence, cancel)
	defer timer.Stop()

	r.header.Set("Accept", "application/x-ndjson")
	response, err := c.open(limited, r)
	if err == nil {
		defer response.Body.Close()
		err = readMessages(response, func(next *message) {
			limit := take(next)
			timer.Reset(limit)
			if limit > 0 {
				silence = limit
			}
		})
	}
	if limited.Err() != nil && ctx.Err() == nil {
		return silenceError(silence)
	}
	return err
}

func silenceError(length time.Duration) error {
	return fmt.Errorf("the sidecar has sent nothing for %v", length)
}

func readMessages(response *http.Response, take func(*message)) error {
	decoder := json.NewDecoder(response.Body)
	for {
		next := message{pidIgnored: response.Header.Get("Quorumd-Pid-Ignored")}
		if err := decoder.Decode(&next); err != nil {
			return wrap("the stream has ended", err)
		}
		if next.Type == "error" || next.State == "error" {
			return &next.Problem
		}
		if next.State == "lost" {
			return fmt.Errorf("the stream has ended: %s", next.Reason)
		}
		take(&next)
	}
}
