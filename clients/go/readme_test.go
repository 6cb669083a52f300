package quorumd

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// The README's fragments run inside this program.
const aroundFragment = `package main
import ("context"; "log"; "quorumd")
func main() {
	ctx, client := context.Background(), quorumd.NewClient("")
	settings, _ := client.Mirror(ctx, "shop/", quorumd.MirrorOptions{})
	_ = settings
	%s
}`

// A process that exits under its lock, as the leader.
const exitsWhileHolding = `
	client, name := client.WithPID(), "exits"
	client.Lead(ctx, name, quorumd.LeadOptions{TTL: 3600e9}, func(context.Context, *quorumd.Hold) error {
		return client.Lock(ctx, name, quorumd.LockOptions{TTL: 3600e9},
			func(context.Context, *quorumd.Hold) error { log.Fatal("holding"); return nil })
	})`

// build compiles a program in a module of its own.
func (s *scene) build(source string) string {
	if !strings.HasPrefix(source, "package") {
		source = fmt.Sprintf(aroundFragment, source)
	}
	here, err := os.Getwd()
	s.expect(err, nil)
	module := fmt.Sprintf("module user\ngo 1.19\nrequire quorumd v0.0.0\nreplace quorumd => %q", here)

	build := exec.Command("go", "build", "-ldflags=-s -w")
	build.Dir = s.TempDir()
	s.expect(os.WriteFile(filepath.Join(build.Dir, "go.mod"), []byte(module), 0o600), nil)
	s.expect(os.WriteFile(filepath.Join(build.Dir, "main.go"), []byte(source), 0o600), nil)
	output, err := build.CombinedOutput()
	s.check(string(output), err == nil)
	return filepath.Join(build.Dir, "user")
}

// untilPrinted starts a program, and returns it when it has printed the text.
func (s *scene) untilPrinted(program, sidecar, text string) *exec.Cmd {
	command := exec.Command(program)
	command.Env = append(os.Environ(), "QUORUMD_SOCKET="+socketOf(sidecar))
	output, err := command.StdoutPipe()
	s.expect(err, nil)
	command.Stderr = command.Stdout
	s.expect(command.Start(), nil)
	s.Cleanup(func() { _ = command.Process.Kill() })

	line := make(chan string, 1)
	go func() {
		first, _ := bufio.NewReader(output).ReadString('\n')
		line <- first
	}()
	first := receive(s, line)
	s.check(fmt.Sprintf("%q has %q", first, text), strings.Contains(first, text))
	return command
}

func TestReadmeRuns(t *testing.T) {
	s := &scene{T: t, admin: NewClient(socketOf("n1"))}
	readme, err := os.ReadFile("README.md")
	s.expect(err, nil)
	blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(string(readme), -1)
	texts := []string{"deploying with token", "exporting to s3", "map[shop/target:s3]", "<nil>"}
	s.check("each block has its text", len(blocks) == len(texts))
	s.put("shop/target", "s3")

	for index, block := range blocks {
		program := s.build(block[1])
		for _, sidecar := range []string{"n1", "agent"} {
			command := s.untilPrinted(program, sidecar, texts[index])
			if strings.Contains(block[1], "SIGTERM") {
				s.expect(command.Process.Signal(syscall.SIGTERM), nil)
			} else if strings.Contains(block[1], "Changed()") {
				continue
			}
			s.expect(command.Wait(), nil)
		}
	}
}

func TestWithPIDHandsOverAtTheExit(t *testing.T) {
	s := &scene{T: t, admin: NewClient(socketOf("n1")), name: "exits"}
	program := s.build(exitsWhileHolding)
	for _, sidecar := range []string{"n1", "agent"} {
		_ = s.untilPrinted(program, sidecar, "holding").Wait()
		s.untilQueue(0, 0)
		s.until("nobody leads", func() bool { return s.election().Leader == nil })
	}
}
