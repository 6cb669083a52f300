package quorumd

import (
	"context"
	"fmt"
	"net/http"
	"reflect"
	"sync"
	"time"
)

// The sidecar sends a message on each watch at least every 10 s.
const silenceMax = 15 * time.Second

// MirrorOptions are the options of [Client.Mirror].
type MirrorOptions struct {
	// StaleAfter is how long the sidecar may be down or without a leader before the state counts
	// as stale. The default is 10 s. A sidecar that hangs counts as down after 15 s.
	StaleAfter time.Duration
}

// A State has all keys below a prefix, as they were at one revision. It never changes.
type State struct {
	Revision uint64
	// Stale is true if the cluster may have newer values, which the mirror cannot get.
	Stale bool

	table   *table
	changed chan struct{}
}

// Changed returns a channel that is closed when the mirror has a newer state: after a change, when
// it becomes stale, and when it is current again.
func (s State) Changed() <-chan struct{} {
	return s.changed
}

// A Mirror is a copy of the keys below a prefix. Goroutines can share it.
type Mirror struct {
	client     *Client
	staleAfter time.Duration

	mutex   sync.Mutex
	state   State
	staleAt time.Duration
	timer   *time.Timer
	// interruption is why the last watch has ended, until the next one has its snapshot.
	interruption error
}

// Mirror returns a copy of the keys that begin with prefix, and keeps it current until ctx is done.
//
// The first state is as current as a read, and Mirror retries for 30 s to get it. From then on, the
// mirror outlasts any outage, and keeps its last values meanwhile.
func (c *Client) Mirror(
	ctx context.Context, prefix string, options MirrorOptions,
) (*Mirror, error) {
	subject := fmt.Sprintf("mirror %q", prefix)
	if options.StaleAfter < 0 {
		return nil, fmt.Errorf("%s: a StaleAfter of %v is negative", subject, options.StaleAfter)
	}
	if options.StaleAfter == 0 {
		options.StaleAfter = 10 * time.Second
	}

	mirror := &Mirror{client: c, staleAfter: options.StaleAfter}
	mirror.state = State{Stale: true, changed: make(chan struct{})}
	loaded, failed := mirror.state.changed, make(chan error, 1)
	go func() { failed <- mirror.follow(ctx, prefix, &reporter{client: c, subject: subject}) }()

	select {
	case <-loaded:
		return mirror, nil
	case err := <-failed:
		return nil, wrap(subject, err)
	}
}

// State returns the newest state. It sends no request, so a handler can call it every time.
func (m *Mirror) State() State {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	m.checkClock()
	return m.state
}

// Err returns why the state is stale, or nil if it is not.
func (m *Mirror) Err() error {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	m.checkClock()
	if !m.state.Stale {
		return nil
	}
	if m.interruption == nil {
		return silenceError(silenceMax)
	}
	return m.interruption
}

// follow returns when ctx is done, or if there is no first state.
func (m *Mirror) follow(ctx context.Context, prefix string, reporter *reporter) error {
	giveUp, isLoaded := m.client.now()+retryFor, false
	var pauses backoff
	for {
		// Each connection begins with a snapshot. A resumed watch would not say when it has caught
		// up, and cannot continue after a compaction or a restore.
		r := newRequest(http.MethodGet, "/v1/watch", "")
		r.query.Set("prefix", prefix)
		r.query.Set("initial", "true")
		r.query.Set("require_leader", "true")

		var snapshot []record
		isSynced, heardAt := false, m.client.now()
		err := m.client.stream(ctx, r, silenceMax, func(next *message) time.Duration {
			// After a pause or a suspend, the message may be as old as the silence. It proves nothing,
			// so the stream ends at once.
			now := m.client.now()
			if now-heardAt > silenceMax {
				return 0
			}
			heardAt = now

			switch {
			case next.Type == "resync":
				snapshot, isSynced = nil, false
			case isSynced:
				m.apply(next)
			case next.Type == "snapshot":
				snapshot = append(snapshot, next.Keys...)
			case next.Type == "synced":
				m.replace(table{}.with(snapshot), next.Revision)
				snapshot, isSynced, isLoaded, pauses = nil, true, true, backoff{}
			}
			return silenceMax
		})

		if ctx.Err() == nil {
			if !isLoaded && (!isTransient(err) || m.client.now() >= giveUp) {
				return err
			}
			m.interrupt(err, m.staleAfter)
			reporter.report(err)
		}
		if !pauses.sleep(ctx) {
			m.interrupt(ctx.Err(), 0)
			return join(ctx.Err(), err)
		}
	}
}

func (m *Mirror) replace(values *table, revision uint64) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	isSame := !m.state.Stale && reflect.DeepEqual(values, m.state.table)
	m.state.table, m.state.Revision, m.state.Stale = values, revision, false
	m.interruption = nil
	m.staleIn(silenceMax + m.staleAfter)
	if !isSame {
		m.announce()
	}
}

// apply takes a message that follows the snapshot. Each one shows that the watch is alive.
func (m *Mirror) apply(next *message) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	if len(next.Events) > 0 {
		m.state.table, m.state.Revision = m.state.table.with(next.Events), next.Revision
		m.announce()
	}
	m.staleIn(silenceMax + m.staleAfter)
}

func (m *Mirror) interrupt(reason error, patience time.Duration) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	m.interruption = reason
	if !m.state.Stale {
		m.staleIn(shorter(patience, m.staleAt-m.client.now()))
	}
}

func (m *Mirror) staleIn(length time.Duration) {
	m.staleAt = m.client.now() + length
	if m.timer == nil {
		m.timer = time.AfterFunc(length, func() { _ = m.Err() })
	} else {
		m.timer.Reset(length)
	}
}

func (m *Mirror) checkClock() {
	if !m.state.Stale && m.client.now() >= m.staleAt {
		m.state.Stale = true
		m.announce()
	}
}

func (m *Mirror) announce() {
	close(m.state.changed)
	m.state.changed = make(chan struct{})
}
