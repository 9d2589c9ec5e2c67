package main

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"strconv"
)

// A connection repeats GET requests. It needs far less CPU than net/http, which would compete with the measured server.
type connection struct {
	socket net.Conn
	reader *bufio.Reader
	// The body of the last response, and its X-Consul-Index header.
	body        []byte
	consulIndex string
}

func (s *server) connect() *connection {
	socket, err := net.Dial("tcp", s.address)
	check(err)
	return &connection{socket: socket, reader: bufio.NewReaderSize(socket, 16<<10)}
}

func get(path string) []byte {
	return []byte("GET " + path + " HTTP/1.1\r\nHost: localhost\r\n\r\n")
}

func (c *connection) send(request []byte) {
	_, err := c.socket.Write(request)
	check(err)
}

// receive reads one response, which must have status 200.
func (c *connection) receive() {
	if status := c.line(); !bytes.HasPrefix(status, []byte("HTTP/1.1 200")) {
		check(fmt.Errorf("unexpected response %q", status))
	}
	length := -1
	for line := c.line(); len(line) > 0; line = c.line() {
		name, value, _ := bytes.Cut(line, []byte(": "))
		if bytes.EqualFold(name, []byte("Content-Length")) {
			length, _ = strconv.Atoi(string(value))
		} else if bytes.EqualFold(name, []byte("X-Consul-Index")) {
			c.consulIndex = string(value)
		}
	}
	c.body = c.body[:0]
	if length >= 0 {
		c.read(length)
		return
	}
	for chunk := int64(1); chunk > 0; c.line() {
		chunk, _ = strconv.ParseInt(string(c.line()), 16, 0)
		c.read(int(chunk))
	}
}

func (c *connection) line() []byte {
	line, err := c.reader.ReadSlice('\n')
	check(err)
	return bytes.TrimRight(line, "\r\n")
}

func (c *connection) read(length int) {
	for length > 0 {
		part, err := c.reader.Peek(min(length, c.reader.Size()))
		check(err)
		c.body = append(c.body, part...)
		_, _ = c.reader.Discard(len(part))
		length -= len(part)
	}
}
