// Live configuration in Go. Prints all keys below app/ as they change.
//
//	QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock go run examples/config/config.go
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"time"
)

var client = http.Client{Timeout: 70 * time.Second, Transport: &http.Transport{DialContext: dial}}

func dial(ctx context.Context, _, _ string) (net.Conn, error) {
	socket := os.Getenv("QUORUMD_SOCKET")
	if socket == "" {
		socket = "/run/quorumd/quorumd.sock"
	}
	return new(net.Dialer).DialContext(ctx, "unix", socket)
}

func call(method, path string, result any) error {
	request, err := http.NewRequest(method, "http://q"+path, nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		problem, _ := io.ReadAll(response.Body)
		return fmt.Errorf("%s: %s", response.Status, problem)
	}
	return json.NewDecoder(response.Body).Decode(result)
}

func main() {
	position := "wait_after=0&epoch=0"
	for {
		var state struct {
			Revision, Epoch uint64
			Keys            []struct{ Key, Value string }
		}
		if err := call("GET", "/v1/kv?prefix=app/&timeout=50s&"+position, &state); err != nil {
			fmt.Println("keeping the last values:", err)
			time.Sleep(time.Second)
			continue
		}
		position = fmt.Sprintf("wait_after=%d&epoch=%d", state.Revision, state.Epoch)
		fmt.Println("configuration:", state.Keys)
	}
}
