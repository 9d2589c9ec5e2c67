// Performs a mutual TLS handshake with each address, and offers only the key exchange X25519MLKEM768.
//
//	handshake CA CERT KEY ADDRESS...
package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
)

func main() {
	ca, err := os.ReadFile(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	certificate, err := tls.LoadX509KeyPair(os.Args[2], os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	config := &tls.Config{
		RootCAs:          roots,
		Certificates:     []tls.Certificate{certificate},
		CurvePreferences: []tls.CurveID{tls.X25519MLKEM768},
	}
	for _, address := range os.Args[4:] {
		connection, err := tls.Dial("tcp", address, config)
		if err != nil {
			log.Fatalf("%s: %v", address, err)
		}
		defer connection.Close()
		fmt.Println("connected to", address)
	}
}
