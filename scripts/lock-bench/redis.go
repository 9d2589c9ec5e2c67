package main

import (
	"fmt"
	"log"
	"net/textproto"
	"os"
	"strings"
)

const compareAndDelete = `EVAL "return redis.call('get',KEYS[1])==ARGV[1] and redis.call('del',KEYS[1])" 1`

// connect opens one connection per caller, because WAITAOF blocks its connection.
// With the third argument "acquire", a release waits only for the primary's reply.
func connect(primary string, callers int) lockFunc {
	connections := make([]*textproto.Conn, callers)
	for caller := range callers {
		connection, err := textproto.Dial("tcp", primary)
		must(err)
		connections[caller] = connection
	}
	var release func(connection *textproto.Conn, command, reply string) = writeDurably
	if len(os.Args) > 3 && os.Args[3] == "acquire" {
		release = write
	}
	return func(caller, key int) func() {
		keyAndOwner := fmt.Sprintf("lock:%d:%d %d", caller, key, caller)
		writeDurably(connections[caller], "SET "+keyAndOwner+" NX PX 10000", "+OK")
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

func expect(connection *textproto.Conn, command string, prefixes ...string) {
	for _, prefix := range prefixes {
		line, err := connection.ReadLine()
		must(err)
		if !strings.HasPrefix(line, prefix) {
			log.Fatalf("unexpected reply %q to %s", line, command)
		}
	}
}
