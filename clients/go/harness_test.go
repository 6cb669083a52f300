package quorumd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// Only a test that fails waits this long.
const patience = time.Minute

var (
	background = context.Background()
	// The directory of the cluster that all tests share.
	cluster string
	// Keeps the names of repeated tests apart.
	nameCount atomic.Int64
)

func TestMain(m *testing.M) {
	status, err := runWithCluster(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, "cannot start the cluster with $QUORUMD or quorumd:", err)
	}
	os.Exit(status)
}

func runWithCluster(m *testing.M) (int, error) {
	directory, err := os.MkdirTemp("", "quorumd-go")
	if err != nil {
		return 1, err
	}
	defer os.RemoveAll(directory)
	cluster = filepath.Join(directory, "dev")

	program := os.Getenv("QUORUMD")
	if program == "" {
		program = "quorumd"
	}
	var output strings.Builder
	dev := exec.Command(program, "dev", "--voters", "1", "--agent", "--dir", cluster)
	dev.Stdout, dev.Stderr = &output, &output
	if err := dev.Start(); err != nil {
		return 1, err
	}
	stop := func() {
		_ = dev.Process.Signal(syscall.SIGTERM)
		_ = dev.Wait()
	}

	isReady := eventually(func() bool {
		_, err := os.Stat(filepath.Join(cluster, "cluster.json"))
		return err == nil
	})
	if !isReady {
		stop()
		return 1, errors.New(output.String())
	}
	defer stop()
	return m.Run(), nil
}

func socketOf(sidecar string) string {
	return filepath.Join(cluster, sidecar, "quorumd.sock")
}

// A scene has a client whose requests and clock the test can disturb, and one that is undisturbed.
type scene struct {
	*testing.T
	client *Client
	admin  *Client
	socket string
	// name is for this test's lock, election or keys. It needs escaping in a path and in a query.
	name string

	next      http.RoundTripper
	fault     atomic.Pointer[fault]
	suspended atomic.Int64
	logged    chan error
}

// A fault handles a request in place of the transport.
type fault = func(*http.Request) (*http.Response, error)

func onBothSidecars(t *testing.T, test func(*scene)) {
	t.Parallel()
	for _, sidecar := range []string{"n1", "agent"} {
		socket := socketOf(sidecar)
		t.Run(sidecar, func(t *testing.T) {
			t.Parallel()
			s := &scene{T: t, client: NewClient(socket), admin: NewClient(socketOf("n1"))}
			s.socket, s.logged = socket, make(chan error, 100)
			s.name = fmt.Sprintf("a/../ä+%%? %d/", nameCount.Add(1))
			s.next, s.client.transport = s.client.transport, s
			s.client.now = func() time.Duration { return sinceBoot() + time.Duration(s.suspended.Load()) }
			s.client.Log = func(err error) { s.logged <- err }
			test(s)
		})
	}
}

func (s *scene) RoundTrip(r *http.Request) (*http.Response, error) {
	if fault := s.fault.Load(); fault != nil {
		return (*fault)(r)
	}
	return s.next.RoundTrip(r)
}

func (s *scene) disturb(with fault) { s.fault.Store(&with) }
func (s *scene) heal()              { s.fault.Store(nil) }

func hang(r *http.Request) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// loseResponse lets the next request take effect, and then fail.
func (s *scene) loseResponse() {
	s.disturb(func(r *http.Request) (*http.Response, error) {
		s.heal()
		if response, err := s.next.RoundTrip(r); err == nil {
			_, _ = response.Body.Read(make([]byte, 1))
			response.Body.Close()
		}
		return nil, io.ErrUnexpectedEOF
	})
}

// breakableStreams returns a function that breaks all streams that were opened since this call.
func (s *scene) breakableStreams() (breakAll func()) {
	var mutex sync.Mutex
	var cancels []context.CancelFunc
	s.disturb(func(r *http.Request) (*http.Response, error) {
		if r.Header.Get("Accept") == "application/x-ndjson" {
			ctx, cancel := context.WithCancel(r.Context())
			mutex.Lock()
			r, cancels = r.WithContext(ctx), append(cancels, cancel)
			mutex.Unlock()
		}
		return s.next.RoundTrip(r)
	})
	return func() {
		mutex.Lock()
		defer mutex.Unlock()
		for _, cancel := range cancels {
			cancel()
		}
	}
}

type place struct {
	Token uint64
	Lease string
	Value string
	End   string
}

// A queue is a lock or an election as the cluster sees it.
type queue struct {
	Holders, Waiters, Candidates, History []place
	Leader                                *place
}

func (s *scene) view(route string) (q queue) {
	s.Helper()
	s.expect(s.admin.retry(background, newRequest("GET", route, s.name), &q), nil)
	return q
}

func (s *scene) lock() queue     { return s.view("/v1/locks/") }
func (s *scene) election() queue { return s.view("/v1/elections/") }

func (s *scene) revoke(lease string) {
	s.Helper()
	s.expect(s.admin.retry(background, newRequest("DELETE", "/v1/leases/", lease), nil), nil)
}

func (s *scene) expect(err, wanted error) {
	s.Helper()
	if !errors.Is(err, wanted) {
		s.Fatalf("got the error %v instead of %v", err, wanted)
	}
}

func (s *scene) check(what string, isTrue bool) {
	s.Helper()
	if !isTrue {
		s.Fatal("it is not true that", what)
	}
}

func (s *scene) until(what string, condition func() bool) {
	s.Helper()
	s.check(what, eventually(condition))
}

func eventually(condition func() bool) bool {
	for giveUp := time.Now().Add(patience); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(giveUp) {
			return false
		}
	}
	return true
}

func receive[T any](s *scene, channel <-chan T) (value T) {
	s.Helper()
	select {
	case value = <-channel:
	case <-time.After(patience):
		s.Fatal("nothing has arrived")
	}
	return value
}

// A call is a Lead or a Lock in the background, whose work runs until the test lets it return.
type call struct {
	turns  chan turn
	result chan error
	cancel context.CancelFunc
}

type turn struct {
	*Hold
	ctx    context.Context
	finish chan error
}

func (s *scene) start(run func(context.Context, Work) error) *call {
	ctx, cancel := context.WithCancel(background)
	s.Cleanup(cancel)
	c := &call{turns: make(chan turn, 10), result: make(chan error, 1), cancel: cancel}
	go func() {
		c.result <- run(ctx, func(ctx context.Context, hold *Hold) error {
			finish := make(chan error, 1)
			c.turns <- turn{hold, ctx, finish}
			return <-finish
		})
	}()
	return c
}

func (s *scene) startLock(client *Client, options LockOptions) *call {
	return s.start(func(ctx context.Context, work Work) error {
		return client.Lock(ctx, s.name, options, work)
	})
}

func (s *scene) startLead(client *Client, options LeadOptions) *call {
	return s.start(func(ctx context.Context, work Work) error {
		return client.Lead(ctx, s.name, options, work)
	})
}

// untilRenewedPast waits until the hold is still valid when its current deadline has passed.
func (s *scene) untilRenewedPast(hold *Hold) {
	s.Helper()
	deadline := hold.finalDeadline()
	s.until("the deadline passes", func() bool { return s.client.now() > deadline })
	s.expect(hold.Check(), nil)
}
