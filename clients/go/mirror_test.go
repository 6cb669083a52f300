package quorumd

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"testing"
	"time"
)

func (s *scene) put(key, value string) {
	s.Helper()
	_, err := s.admin.Put(background, s.name+key, value)
	s.expect(err, nil)
}

func (s *scene) mirror(options MirrorOptions) (*Mirror, context.CancelFunc) {
	ctx, cancel := context.WithCancel(background)
	s.Cleanup(cancel)
	mirror, err := s.client.Mirror(ctx, s.name, options)
	s.expect(err, nil)
	return mirror, cancel
}

func (s *scene) has(state State, key, value string) bool {
	return reflect.DeepEqual(state.Values(), map[string]string{s.name + key: value})
}

func TestMirrorReportsChangesAndLeavesOldStatesAlone(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		s.put("a", "1")
		mirror, cancel := s.mirror(MirrorOptions{})
		first := mirror.State()

		s.put("\xff", "\xfe")
		receive(s, first.Changed())
		second := mirror.State()
		s.expect(s.admin.Delete(background, s.name+"a"), nil)
		receive(s, second.Changed())
		third := mirror.State()

		s.check("the first state is unchanged", s.has(first, "a", "1") && !first.Stale)
		s.check("the second has both keys", len(second.Values()) == 2)
		s.check("the third is new", s.has(third, "\xff", "\xfe") && third.Revision > second.Revision)

		_, exists := third.Lookup(s.name + "a")
		s.check("single keys are found", !exists && second.Get(s.name+"a") == "1")

		cancel()
		receive(s, third.Changed())
		s.check("a mirror that has ended is stale", mirror.State().Stale)
		s.expect(mirror.Err(), context.Canceled)
	})
}

func TestMirrorIsStaleDuringAnOutageAndThenCatchesUp(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		s.put("old", "1")
		breakStreams := s.breakableStreams()
		mirror, _ := s.mirror(MirrorOptions{StaleAfter: time.Millisecond})
		current := mirror.State()

		s.disturb(func(*http.Request) (*http.Response, error) { return nil, errors.New("down") })
		breakStreams()
		receive(s, current.Changed())
		s.put("new", "2")
		s.expect(s.admin.Delete(background, s.name+"old"), nil)
		stale := mirror.State()
		s.check("it keeps its values", stale.Stale && s.has(stale, "old", "1") && mirror.Err() != nil)

		s.heal()
		receive(s, stale.Changed())
		s.check("it is current", s.has(mirror.State(), "new", "2") && mirror.Err() == nil)
	})
}

func TestMirrorIsStaleAfterASuspend(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		mirror, _ := s.mirror(MirrorOptions{})
		reconnects, thaw := make(chan struct{}, 100), make(chan struct{})
		s.disturb(func(r *http.Request) (*http.Response, error) {
			reconnects <- struct{}{}
			<-thaw
			return s.next.RoundTrip(r)
		})
		s.suspended.Store(int64(time.Hour))
		stale := mirror.State()
		s.check("it is stale", stale.Stale)

		// This message could have waited in a buffer for the whole hour.
		s.put("a", "1")
		select {
		case <-stale.Changed():
			s.Fatal("an old message has made the mirror current")
		case <-reconnects:
		}
		close(thaw)
		receive(s, stale.Changed())
		s.check("a snapshot makes it current", s.has(mirror.State(), "a", "1") && mirror.Err() == nil)
	})
}

func TestMirrorWithoutAFirstStateFails(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		down := errors.New("down")
		s.disturb(func(*http.Request) (*http.Response, error) {
			s.suspended.Add(int64(retryFor / 2))
			return nil, down
		})
		_, err := s.client.Mirror(background, s.name, MirrorOptions{})
		s.expect(err, down)
	})
}
