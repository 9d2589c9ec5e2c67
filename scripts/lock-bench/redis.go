package main

import (
	"fmt"
	"log"
	"math/rand/v2"
	"net/textproto"
	"os"
	"strings"
	"time"
)

const compareAndDelete = `EVAL "return redis.call('get',KEYS[1])==ARGV[1] and redis.call('del',KEYS[1])" 1`

// connect opens one connection per caller, because WAITAOF blocks its connection. Redis has no sessions.
// With the further argument "acquire", a release waits only for the primary's reply.
func connect(primary string, load load) lockFunc {
	connections := make([]*textproto.Conn, load.callers)
	for caller := range load.callers {
		connection, err := textproto.Dial("tcp", primary)
		must(err)
		connections[caller] = connection
	}
	var release func(connection *textproto.Conn, command, reply string) = writeDurably
	if len(os.Args) > 9 && os.Args[9] == "acquire" {
		release = write
	}
	acquire := writeDurably
	if load.isHot {
		acquire = retryDurably
	}
	return func(caller int, key string) func() {
		keyAndOwner := fmt.Sprintf("lock:%s %d", key, caller)
		acquire(connections[caller], "SET "+keyAndOwner+" NX PX 10000", "+OK")
		return func() { release(connections[caller], compareAndDelete+" "+keyAndOwner, ":1") }
	}
}

func write(connection *textproto.Conn, command, reply string) {
	must(connection.PrintfLine("%s", command))
	expect(connection, command, reply)
}

// writeDurably returns when the primary and one replica have synced the command to disk.
func writeDurably(connection *textproto.Conn, command, reply string) {
	must(connection.PrintfLine("%s\r\nWAITAOF 1 1 0", command))
	expect(connection, command, reply, "*2", ":1", ":")
}

// retryDurably is writeDurably for a key that may be taken. It retries after 5 to 15 ms, and only a success waits for the disks.
func retryDurably(connection *textproto.Conn, command, reply string) {
	for {
		must(connection.PrintfLine("%s", command))
		line, err := connection.ReadLine()
		must(err)
		if line == reply {
			break
		}
		if line != "$-1" {
			log.Fatalf("unexpected reply %q to %s", line, command)
		}
		time.Sleep(5*time.Millisecond + rand.N(10*time.Millisecond))
	}
	// Without other writers, WAITAOF alone takes up to a second: a replica answers before it has synced, and reports again
	// only once per second. After WAIT, the replica is asked a second time.
	writeDurably(connection, "WAIT 1 0", ":")
}

func expect(connection *textproto.Conn, command string, prefixes ...string) {
	for _, prefix := range prefixes {
		line, err := connection.ReadLine()
		must(err)
		if !strings.HasPrefix(line, prefix) {
			log.Fatalf("unexpected reply %q to %s", line, command)
		}
	}
}
