// A leader that works for hours, in Go. Start several copies, and only one consumes.
//
//	QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock go run examples/consumer/consumer.go
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// The time that your work needs to stop.
const grace = 2 * time.Second

// Covers the pause between renewals, an outage of 3 s, and a retry.
const renewWithin = 4 * time.Second

var client = http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DialContext: dial}}

var errRefused = errors.New("refused")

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

	var body struct {
		Token  uint64
		Detail string
	}
	err = json.NewDecoder(response.Body).Decode(&body)
	if response.StatusCode == http.StatusConflict {
		return 0, errRefused
	}
	if response.StatusCode != http.StatusOK {
		return 0, errors.New(body.Detail)
	}
	return body.Token, err
}

// Your work goes here. Return within grace once ctx is done, and send the token with each write.
func work(ctx context.Context, token uint64) {
	for ctx.Err() == nil {
		fmt.Println(time.Now().UnixMilli(), "consuming with token", token)
		select {
		case <-ctx.Done():
		case <-time.After(500 * time.Millisecond):
		}
	}
	time.Sleep(200 * time.Millisecond) // Stands for your clean-up.
	fmt.Println(time.Now().UnixMilli(), "stopped with token", token)
}

// Runs the work, and renews the step until the work has ended or the leadership is lost.
func lead(shutdown context.Context, path string, token uint64, stopAt time.Time) {
	ctx, cancel := context.WithCancel(shutdown)
	timer := time.AfterFunc(time.Until(stopAt), cancel) // Fires even while a request hangs.
	ended := make(chan struct{})
	go func() {
		work(ctx, token)
		close(ended)
	}()
	defer func() {
		cancel()
		<-ended
	}()

	pause := 500 * time.Millisecond
	for {
		select {
		case <-ended:
			return
		case <-time.After(pause):
		}
		sent := time.Now()
		if sent.After(stopAt) {
			return
		}

		renewed, err := request("POST", path) // wait would delay a 409.
		if err != nil && !errors.Is(err, errRefused) {
			pause = 200 * time.Millisecond
			continue
		}
		if err != nil || renewed != token || !timer.Stop() {
			return
		}
		stopAt, pause = sent.Add(renewWithin), 500*time.Millisecond
		timer.Reset(time.Until(stopAt))
	}
}

// standBy prints the state unless it was the last one reported, and returns it.
func standBy(err error, reported string) string {
	state := "standing by"
	if !errors.Is(err, errRefused) {
		state += ": " + err.Error()
	}
	if state != reported {
		fmt.Println(state)
	}
	return state
}

func main() {
	shutdown, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()

	id := make([]byte, 16) // Two copies with the same id could both lead.
	if _, err := rand.Read(id); err != nil {
		panic(err)
	}
	step := (renewWithin + grace).Milliseconds()
	// pid hands over at exit. Omit it unless the work is fenced or idempotent, and in this process.
	path := fmt.Sprintf("/v1/lead/orders?for=%dms&id=%x&pid=%d", step, id, os.Getpid())
	reported := ""
	for shutdown.Err() == nil {
		stopAt := time.Now().Add(renewWithin) // Read the clock before the request.
		if token, err := request("POST", path+"&wait=1s"); err != nil {
			reported = standBy(err, reported)
			if !errors.Is(err, errRefused) { // After a 409, the daemon has already waited.
				time.Sleep(time.Second)
			}
		} else if time.Now().Before(stopAt) {
			reported = ""
			lead(shutdown, path, token, stopAt)
		}
	}

	// Without this request, the exit would count as a crash.
	if _, err := request("DELETE", path); err != nil {
		fmt.Println("cannot resign:", err)
	}
}
