package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A server is a running process with an HTTP API.
type server struct {
	address string
	process *exec.Cmd
	dir     string
}

var (
	running     []*server
	runningLock sync.Mutex
	usedPorts   = map[int]bool{}
	// Without a proxy.
	client = &http.Client{Transport: &http.Transport{}, Timeout: 30 * time.Second}
)

func freePort() int {
	for {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		check(err)
		port := listener.Addr().(*net.TCPAddr).Port
		check(listener.Close())
		if !usedPorts[port] {
			usedPorts[port] = true
			return port
		}
	}
}

func freeAddress() string {
	return fmt.Sprintf("127.0.0.1:%d", freePort())
}

// start runs a program in a new directory. It gets no environment, which could configure it.
func start(address, program string, args ...string) *server {
	dir, err := os.MkdirTemp("", "gateway-bench-")
	check(err)
	s := &server{address: address, process: exec.Command(program, args...), dir: dir}
	s.process.Dir, s.process.Env = dir, []string{"CHECKPOINT_DISABLE=1"}
	check(s.process.Start())
	runningLock.Lock()
	defer runningLock.Unlock()
	running = append(running, s)
	return s
}

func stopServers() {
	runningLock.Lock()
	defer runningLock.Unlock()
	for _, s := range running {
		_ = s.process.Process.Kill()
		_ = s.process.Wait()
		_ = os.RemoveAll(s.dir)
	}
	running = nil
}

// startSidecar starts a member or an observer, and waits until it is ready. An empty address leaves the HTTP port closed.
func startSidecar(address string, flags ...string) *server {
	admin := &server{address: freeAddress()}
	args := []string{"serve", "--data-dir", "data", "--admin-addr", admin.address}
	if !slices.Contains(flags, "--client-addr") {
		args = append(args, "--client-addr", freeAddress())
	}
	if address != "" {
		args = append(args, "--http-addr", address)
	}
	s := start(address, *quorateBinary, append(args, flags...)...)
	if slices.Contains(flags, "--ensemble") {
		endpoint := s.process.Args[slices.Index(s.process.Args, "--client-addr")+1]
		command := exec.Command(*quorateBinary, "init", "--endpoint", endpoint)
		command.Env, command.Stderr = s.process.Env, os.Stderr
		check(command.Run())
	}
	eventually("Quorate to be ready", func() bool { return admin.try("GET", "/readyz", nil, nil) == nil })
	return s
}

// startQuorate starts an ensemble of one member.
func startQuorate(flags ...string) *server {
	peer := freeAddress()
	return startSidecar(freeAddress(), append(flags, "--id", "1", "--peer-addr", peer, "--ensemble", "1="+peer)...)
}

// startConsul starts a cluster of one server. A DNS port of -1 disables DNS.
func startConsul(dnsPort int) *server {
	port := freePort()
	config := fmt.Sprintf(`disable_update_check = true
		limits { http_max_conns_per_client = 10000 }
		performance { raft_multiplier = 1 }
		ports { http = %d, dns = %d, server = %d, serf_lan = %d, serf_wan = -1 }`, port, dnsPort, freePort(), freePort())
	s := start(fmt.Sprintf("127.0.0.1:%d", port), *consulBinary, "agent", "-server", "-bootstrap", "-data-dir", "data",
		"-bind", "127.0.0.1", "-client", "127.0.0.1", "-log-level", "err", "-hcl", config)
	eventually("Consul to be ready", func() bool {
		var nodes []any
		return s.try("GET", "/v1/health/service/consul?passing", nil, &nodes) == nil && len(nodes) > 0
	})
	return s
}

// try sends a request with an optional JSON body, and decodes the response into result unless that is nil.
func (s *server) try(method, path string, body, result any) error {
	var encoded []byte
	if body != nil {
		encoded, _ = json.Marshal(body)
	}
	request, err := http.NewRequest(method, "http://"+s.address+path, bytes.NewReader(encoded))
	check(err)
	request.Header.Set("Content-Type", "application/json")
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s failed with %s: %s (%v)", method, path, response.Status, text, err)
	}
	if result == nil {
		return nil
	}
	return json.Unmarshal(text, result)
}

// cpu returns the user and system time of the process.
func (s *server) cpu() time.Duration {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", s.process.Process.Pid))
	check(err)
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	return time.Duration(user+system) * 10 * time.Millisecond
}

func (s *server) residentMiB() float64 {
	statm, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", s.process.Process.Pid))
	check(err)
	pages, _ := strconv.Atoi(strings.Fields(string(statm))[1])
	return float64(pages*os.Getpagesize()) / (1 << 20)
}
