// Leader election in Go. Start several copies, and only one works at a time.
//
//	QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock go run examples/leader/leader.go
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

// Your work goes here. Finish before the deadline, and send the token with each database write.
func work(deadline time.Time, token uint64) {
	now := time.Now().UnixMilli()
	left := time.Until(deadline).Milliseconds()
	fmt.Printf("%d leading with token %d for %d ms\n", now, token, left)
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
	// pid hands over at exit. Omit it unless the work is fenced or idempotent, and in this process.
	path := fmt.Sprintf("/v1/lead/billing?for=5s&wait=1s&id=%x&pid=%d", id, os.Getpid())
	reported := ""
	for shutdown.Err() == nil {
		deadline := time.Now().Add(5 * time.Second) // Read the clock before the request.
		if token, err := request("POST", path); err == nil {
			reported = ""
			work(deadline, token)
		} else {
			reported = standBy(err, reported)
			if errors.Is(err, errRefused) {
				continue // The daemon has already waited.
			}
		}
		time.Sleep(time.Second)
	}

	// Without this request, the exit would count as a crash.
	if _, err := request("DELETE", path); err != nil {
		fmt.Println("cannot resign:", err)
	}
}
