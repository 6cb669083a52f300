package quorumd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
)

// A Record is the current value of a key.
type Record struct {
	// Value may contain any bytes.
	Value string
	// ModRevision is the revision that last changed the key, for [IfRevision].
	ModRevision uint64
}

// A record is a key or an event as the sidecar sends it, with base64 for bytes that are not UTF-8.
type record struct {
	Type        string `json:"type"`
	Key         string `json:"key"`
	KeyBase64   []byte `json:"key_base64"`
	Value       string `json:"value"`
	ValueBase64 []byte `json:"value_base64"`
	ModRevision uint64 `json:"mod_revision"`
}

func (r *record) key() string   { return r.Key + string(r.KeyBase64) }
func (r *record) value() string { return r.Value + string(r.ValueBase64) }

// A Condition lets a write be refused. It is a [Fence], [IfRevision] or [IfAbsent]. A write takes
// one fence, and one of the other two.
type Condition interface {
	addTo(*request) error
}

// A Fence is the condition that a token holds a lock or leads an election. A write with a fence is
// applied before the next holder begins, or fails with [ErrLockNotHeld].
type Fence struct {
	kind  string
	name  string
	token uint64
	// hold learns of a refusal, which can arrive before any other sign of the loss.
	hold *Hold
}

// LockFence returns the fence for a lock's token that was acquired elsewhere. See [Hold.Fence].
func LockFence(name string, token uint64) Fence {
	return Fence{kind: "lock", name: name, token: token}
}

// ElectionFence returns the fence for a leader's token that was acquired elsewhere.
func ElectionFence(name string, token uint64) Fence {
	return Fence{kind: "election", name: name, token: token}
}

func (f Fence) addTo(r *request) error {
	if f.name == "" {
		return errors.New("the fence names no lock or election")
	}
	if r.query.Has("token") {
		return errors.New("a write can have only one fence")
	}
	r.query.Set(f.kind, f.name)
	r.query.Set("token", strconv.FormatUint(f.token, 10))
	return nil
}

type precondition struct{ header, value string }

// IfRevision is the condition that the key was last changed by this revision.
func IfRevision(revision uint64) Condition {
	return precondition{"If-Match", fmt.Sprintf(`"%d"`, revision)}
}

// IfAbsent is the condition that the key does not exist. It is only for [Client.Put].
func IfAbsent() Condition {
	return precondition{"If-None-Match", "*"}
}

func (p precondition) addTo(r *request) error {
	if r.header.Get("If-Match") != "" || r.header.Get("If-None-Match") != "" {
		return errors.New("a write can have only one of IfRevision and IfAbsent")
	}
	if p == IfAbsent() && r.method != http.MethodPut {
		return errors.New("IfAbsent is only for Put")
	}
	r.header.Set(p.header, p.value)
	return nil
}

// Get returns the current value of a key, or nil if the key does not exist.
//
// Like Put and Delete, it retries during an outage, for 30 s or until ctx is done.
func (c *Client) Get(ctx context.Context, key string) (*Record, error) {
	if key == "" {
		return nil, wrap("get", errEmptyName)
	}

	var found record
	err := c.retry(ctx, newRequest(http.MethodGet, "/v1/kv/", key), &found)
	if errors.Is(err, errKeyNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("get %q: %w", key, err)
	}
	return &Record{Value: found.value(), ModRevision: found.ModRevision}, nil
}

// Put stores a value, and returns the revision of that write. Retries never apply it twice.
func (c *Client) Put(ctx context.Context, key, value string, only ...Condition) (uint64, error) {
	r := newRequest(http.MethodPut, "/v1/kv/", key)
	r.body = value

	var written record
	err := c.write(ctx, key, r, only, &written)
	return written.ModRevision, wrap(fmt.Sprintf("put %q", key), err)
}

// Delete deletes a key. Without [IfRevision], it also succeeds if the key does not exist.
func (c *Client) Delete(ctx context.Context, key string, only ...Condition) error {
	err := c.write(ctx, key, newRequest(http.MethodDelete, "/v1/kv/", key), only, nil)
	return wrap(fmt.Sprintf("delete %q", key), err)
}

func (c *Client) write(
	ctx context.Context, key string, r *request, conditions []Condition, result any,
) error {
	if key == "" {
		return errEmptyName
	}
	for _, condition := range conditions {
		if err := condition.addTo(r); err != nil {
			return err
		}
	}

	err := c.retry(ctx, r.appliedOnce(), result)
	for _, condition := range conditions {
		fence, _ := condition.(Fence)
		if fence.hold != nil && errors.Is(err, ErrLockNotHeld) {
			fence.hold.lose(errors.New("its fence has refused a write"))
		}
	}
	return err
}
