//go:build ignore

// The client web accepts an answer only from the service orders. It sets ServerName because it connects to an IP address.
//
//	go run web.go identity.go 127.0.0.1:8443
package main

import (
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"os"
)

func main() {
	cas, err := authority()
	if err != nil {
		log.Fatal(err)
	}
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{
		RootCAs:    cas,
		ServerName: "orders.service.dc1.consul",
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return certificate("web")
		},
	}}}
	resp, err := client.Get("https://" + os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()
	io.Copy(os.Stdout, resp.Body)
}
