// Package quorumd elects leaders, takes locks and follows configuration through the quorumd daemon
// or agent on this host.
//
// [Client.Lead] and [Client.Lock] run a function, and cancel its context before anybody else can
// take over. [Client.Mirror] keeps a copy of the keys below a prefix.
package quorumd

import (
	"context"
	"errors"
	"log"
	"net"
	"net/http"
	"os"
	"sync"
	"time"
)

const defaultSocket = "/run/quorumd/quorumd.sock"

// A Client sends requests to one sidecar. Goroutines can share it.
type Client struct {
	// Log receives the errors that a call handles itself, such as an outage or a lost leadership.
	// By default, it prints them with package log. Set it before the first call. Several
	// goroutines can call it at once.
	Log func(error)

	transport  http.RoundTripper
	sendsPID   bool
	pidWarning *sync.Once
	// now reads a clock that keeps running while the host is suspended.
	now func() time.Duration
}

// NewClient returns a client of the unix socket at this path, without connecting to it. An empty
// path stands for $QUORUMD_SOCKET, or else /run/quorumd/quorumd.sock.
func NewClient(socket string) *Client {
	if socket == "" {
		socket = os.Getenv("QUORUMD_SOCKET")
	}
	if socket == "" {
		socket = defaultSocket
	}

	transport := &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
		DisableCompression: true,
		// The default of two would make concurrent calls open a connection for each request.
		MaxIdleConnsPerHost: 64,
		IdleConnTimeout:     30 * time.Second,
	}
	printError := func(err error) { log.Print("quorumd: ", err) }
	return &Client{Log: printError, transport: transport, now: sinceBoot}
}

// WithPID returns a client whose locks and leaderships pass on as soon as this process exits,
// instead of after their TTL. Both clients share their connections.
//
// Use it only for fenced or idempotent work within one process: a dead process's last write can
// still arrive, and its children keep running.
func (c *Client) WithPID() *Client {
	client := *c
	client.sendsPID, client.pidWarning = true, new(sync.Once)
	return &client
}

// A reporter logs the troubles of one call, at most once a minute.
type reporter struct {
	client     *Client
	subject    string
	quietUntil time.Duration
}

func (r *reporter) report(err error) {
	if now := r.client.now(); now >= r.quietUntil {
		r.quietUntil = now + time.Minute
		r.client.log(wrap(r.subject, err))
	}
}

// log can block, for example on a full pipe, so the goroutines that renew do not call it.
func (c *Client) log(err error) {
	if c.Log != nil {
		c.Log(err)
	}
}

func (c *Client) reportIgnoredPID(reason string) {
	if reason != "" && c.sendsPID {
		c.pidWarning.Do(func() { c.log(errors.New("WithPID has no effect: " + reason)) })
	}
}

// sleep returns false if ctx is done before the time is over.
func sleep(ctx context.Context, length time.Duration) bool {
	timer := time.NewTimer(length)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return ctx.Err() == nil
	}
}

func shorter(a, b time.Duration) time.Duration {
	if a < b {
		return a
	}
	return b
}
