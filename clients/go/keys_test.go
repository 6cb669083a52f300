package quorumd

import (
	"context"
	"errors"
	"net/http"
	"testing"
)

func TestKeysKeepAnyBytesAndObeyConditions(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		key := s.name + "\xff"
		record, err := s.client.Get(background, key)
		s.check("the key is missing", record == nil && err == nil)

		revision, err := s.client.Put(background, key, "\x00\xfe", IfAbsent())
		s.expect(err, nil)
		_, err = s.client.Put(background, key, "other", IfAbsent())
		s.expect(err, ErrPreconditionFailed)
		s.expect(s.client.Delete(background, key, IfRevision(revision-1)), ErrPreconditionFailed)
		s.expect(s.client.Delete(background, key, LockFence(s.name, revision)), ErrLockNotHeld)
		for _, invalid := range [][]Condition{
			{Fence{}},
			{IfAbsent()},
			{IfRevision(1), IfRevision(revision)},
			{LockFence("a", 1), ElectionFence("b", 1)},
		} {
			var problem *Problem
			err := s.client.Delete(background, key, invalid...)
			s.check("nothing is sent", err != nil && !errors.As(err, &problem))
		}

		record, err = s.client.Get(background, key)
		s.check("the value is whole", err == nil && *record == Record{"\x00\xfe", revision})
		s.expect(s.client.Delete(background, key, IfRevision(revision)), nil)
		s.expect(s.client.Delete(background, key), nil)
	})
}

func TestWriteWithALostResponseIsAppliedOnce(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		s.loseResponse()
		_, err := s.client.Put(background, s.name, "once", IfAbsent())
		s.expect(err, nil)
	})
}

func TestFailedWriteSaysWhetherItMayBeApplied(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		absent := NewClient(s.socket + ".absent").transport
		for transport, mayBeApplied := range map[http.RoundTripper]bool{s.next: true, absent: false} {
			ctx, cancel := context.WithCancel(background)
			s.disturb(func(r *http.Request) (*http.Response, error) {
				defer cancel()
				response, err := transport.RoundTrip(r)
				if err == nil {
					response.Body.Close()
					err = errors.New("broken")
				}
				return nil, err
			})
			_, err := s.client.Put(ctx, s.name, "value")
			s.expect(err, context.Canceled)
			s.check(err.Error(), errors.Is(err, ErrMaybeApplied) == mayBeApplied)
		}
	})
}
