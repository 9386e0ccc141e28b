//go:build ignore

// The server orders accepts requests only from the service web.
//
//	go run orders.go identity.go 127.0.0.1:8443
package main

import (
	"crypto/tls"
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
)

func main() {
	server := &http.Server{
		Addr: os.Args[1],
		TLSConfig: &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			cas, err := authority()
			if err != nil {
				return nil, err
			}
			cert, err := certificate("orders")
			if err != nil {
				return nil, err
			}
			return &tls.Config{Certificates: []tls.Certificate{*cert}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: cas}, nil
		}},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			caller := r.TLS.PeerCertificates[0].URIs
			if len(caller) != 1 || !strings.HasSuffix(caller[0].Path, "/svc/web") {
				http.Error(w, "only web may ask for orders", http.StatusForbidden)
				return
			}
			fmt.Fprintf(w, "Hello, %s\n", caller[0])
		}),
	}
	log.Fatal(server.ListenAndServeTLS("", ""))
}
