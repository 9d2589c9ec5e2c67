// This program uses Quorate's HTTP API with only the standard library. Start `quorate dev` first.
//
// It reads QUORATE_HTTP, QUORATE_TOKEN_FILE and QUORATE_TOKEN. On Linux, SSL_CERT_FILE names the CA for an https:// address.
package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const usage = `go run . register SERVICE PORT
go run . discover SERVICE
go run . lock PATH SECONDS
go run . follow APPLICATION KEY`

// The sidecar on this host, as HOST:PORT or a URL. A lock lives in one sidecar, so this must not be a load balancer.
var sidecar = cmp.Or(os.Getenv("QUORATE_HTTP"), "127.0.0.1:7601")

type fields = map[string]any

// response has the fields of all responses that this program reads.
type response struct {
	sent       time.Time
	ID         string
	Index      int64
	Token      int64
	TTLMs      int64 `json:"ttl_ms"`
	ValidForMs int64 `json:"valid_for_ms"`
	Instances  []struct{ URI string }
	Settings   []struct{ Key, Value string }
	Code       string
	Error      string
}

// newRequest reads the token each time, so that it can be rotated. A request with a body is a POST.
func newRequest(route string, body fields) (*http.Request, error) {
	method, address, token := http.MethodGet, strings.TrimSuffix(sidecar, "/"), os.Getenv("QUORATE_TOKEN")
	if !strings.Contains(address, "://") {
		address = "http://" + address
	}
	var data bytes.Buffer
	if body != nil {
		method = http.MethodPost
		if err := json.NewEncoder(&data).Encode(body); err != nil {
			return nil, err
		}
	}
	req, err := http.NewRequest(method, address+"/api/v1/"+route, &data)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if path := os.Getenv("QUORATE_TOKEN_FILE"); path != "" {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		token = string(text)
	}
	if token != "" {
		if host := req.URL.Hostname(); req.URL.Scheme != "https" && host != "localhost" && !net.ParseIP(host).IsLoopback() {
			return nil, fmt.Errorf("cannot send a token to %s in plaintext; use an https:// address", host)
		}
		req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(token))
	}
	return req, nil
}

// attempt sends a request once, and reports whether a failure is temporary.
func attempt(ctx context.Context, req *http.Request, timeout time.Duration) (result response, retry bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result.sent = time.Now()
	resp, err := http.DefaultClient.Do(req.WithContext(ctx))
	if err != nil {
		return result, true, err
	}
	defer resp.Body.Close()
	status, err := resp.StatusCode, json.NewDecoder(resp.Body).Decode(&result)
	if status == http.StatusOK {
		return result, err != nil, err
	}
	// During a rotation, the old token can be revoked before the file has the new one.
	rotating := status == http.StatusUnauthorized && os.Getenv("QUORATE_TOKEN_FILE") != ""
	retry = status >= 500 || status == http.StatusTooManyRequests || rotating
	return result, retry, errors.New(cmp.Or(result.Error, resp.Status))
}

// request repeats the same request after temporary failures, such as a restart of the sidecar, until ctx is done.
// That is safe for the routes that this program uses. The timeout applies to each attempt.
func request(ctx context.Context, route string, body fields, timeout time.Duration) (response, error) {
	for count := 0; ; count++ {
		req, err := newRequest(route, body)
		if err != nil {
			return response{}, err
		}
		result, retry, err := attempt(ctx, req, timeout)
		if !retry || ctx.Err() != nil {
			return result, err
		}
		if count%40 == 0 {
			log.Println("retrying:", err)
		}
		if sleep(ctx, 250*time.Millisecond) != nil {
			return result, err
		}
	}
}

func sleep(ctx context.Context, duration time.Duration) error {
	select {
	case <-time.After(duration):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// watch prints the current state, and then each different one, with blocking queries.
func watch(ctx context.Context, route, name string, describe func(response) string) error {
	for index, printed := int64(0), ""; ; {
		query := fmt.Sprintf("%s?at=%s&index=%d&wait_ms=60000&limit=10000", route, url.QueryEscape(name), index)
		state, err := request(ctx, query, nil, 75*time.Second)
		if err != nil && (index == 0 || ctx.Err() != nil) {
			return err
		}
		if err != nil {
			// The last state stays in use, for example until a permission returns.
			log.Println("retrying:", err)
			_ = sleep(ctx, time.Second)
			continue
		}
		if line := describe(state); line != printed {
			fmt.Println(line)
			printed = line
		}
		index = state.Index
	}
}

// lock is an acquired lock.
type lock struct {
	// Pass the fencing token to the resource, so that it can reject a former holder.
	token    int64
	deadline atomic.Pointer[time.Time]
	// held is cancelled when the lock is lost, or the caller gives up.
	held context.Context
}

// extend counts the validity from when the request was sent, because the response can be delayed.
func (l *lock) extend(lease response) {
	deadline := lease.sent.Add(time.Duration(lease.ValidForMs) * time.Millisecond)
	l.deadline.Store(&deadline)
}

// step runs a short piece of work, whose context is done at the current deadline or when the lock is lost.
// After the deadline, it first waits for a renewal, which proves that no other client has held the lock.
func (l *lock) step(work func(context.Context) error) error {
	for l.held.Err() != nil || !time.Now().Before(*l.deadline.Load()) {
		if err := sleep(l.held, 50*time.Millisecond); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithDeadline(l.held, *l.deadline.Load())
	defer cancel()
	return work(ctx)
}

// renew keeps the lock until it is lost, or the sidecar has been unavailable for a minute.
func (l *lock) renew(id string) error {
	for {
		ctx, cancel := context.WithTimeout(l.held, time.Minute)
		// A waiting renewal fails as soon as the lock is lost. If it hangs, there is time to repeat it.
		waitMs := min(1000, max(0, time.Until(*l.deadline.Load()).Milliseconds()/3))
		lease, err := request(ctx, "locks/renew", fields{"id": id, "wait_ms": waitMs}, 2*time.Second)
		cancel()
		if err != nil {
			return fmt.Errorf("lost the lock: %w", err)
		}
		l.extend(lease)
	}
}

// withLock waits for a lock until ctx is done, and holds it while work runs. It fails if the lock was lost.
func withLock(ctx context.Context, path string, ttl time.Duration, work func(*lock) error) (err error) {
	// Every retry has the same id, so it finds the same queue entry or the same token.
	id := rand.Text()
	defer func() {
		// This also leaves the queue after a cancellation. If it fails, the lock expires after its TTL.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ttl)
		defer cancel()
		if _, failure := request(ctx, "locks/release", fields{"id": id}, ttl); failure != nil {
			log.Println("failed to release the lock:", failure)
		}
	}()
	body := fields{"id": id, "path": path, "ttl_ms": ttl.Milliseconds(), "wait_ms": 600_000, "holder": fields{"name": "go"}}
	lease := response{Code: "lock_busy"}
	for lease.Code == "lock_busy" {
		lease, err = request(ctx, "locks/acquire", body, 11*time.Minute)
	}
	if err != nil {
		return err
	}
	if lease.TTLMs < ttl.Milliseconds() {
		log.Printf("the sidecar shortened the TTL to %d ms", lease.TTLMs)
	}
	held, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	l := &lock{token: lease.Token, held: held}
	l.extend(lease)
	go func() { stop(l.renew(id)) }()
	if err := work(l); err != nil {
		return cmp.Or(context.Cause(held), err)
	}
	// The lock may have been lost during the last step.
	return l.step(func(context.Context) error { return nil })
}

func run(ctx context.Context, command, name, argument string) error {
	number, notNumber := strconv.Atoi(argument)
	switch {
	case command == "register" && notNumber == nil:
		// The sidecar stores the registration and checks the port, so this is needed only once.
		body := fields{"service": name, "port": number, "checks": []fields{{"tcp": true}}}
		instance, err := request(ctx, "services/register", body, 15*time.Second)
		if err == nil {
			fmt.Println("registered", instance.ID)
		}
		return err
	case command == "discover" && name != "":
		return watch(ctx, "instances", name, func(state response) string {
			line := "instances"
			for _, instance := range state.Instances {
				line += " " + instance.URI
			}
			return line
		})
	case command == "lock" && notNumber == nil:
		// The lock survives a restart of the sidecar that takes less than four fifths of the TTL.
		return withLock(ctx, name, 5*time.Second, func(l *lock) error {
			for range number * 10 {
				// Real work passes the context and the token to each call of the resource.
				err := l.step(func(context.Context) error {
					_, err := fmt.Println("working", l.token)
					return err
				})
				if err != nil {
					return err
				}
				time.Sleep(100 * time.Millisecond)
			}
			return nil
		})
	case command == "follow" && argument != "":
		return watch(ctx, "config", name, func(state response) string {
			for _, setting := range state.Settings {
				if setting.Key == argument {
					return argument + " = " + setting.Value
				}
			}
			return argument + " = (not set)"
		})
	}
	return errors.New(usage)
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	args := append(os.Args, "", "", "")
	if err := run(ctx, args[1], args[2], args[3]); err != nil {
		fmt.Fprintln(os.Stderr, cmp.Or(context.Cause(ctx), err))
		os.Exit(1)
	}
}
