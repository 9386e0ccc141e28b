//go:build ignore

// This file gets certificates from the agent. orders.go and web.go both use it.
package main

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
)

// ask asks the agent on this machine.
func ask(path string) ([]byte, error) {
	resp, err := http.Get("http://" + cmp.Or(os.Getenv("LICTOR_HTTP_ADDR"), "127.0.0.1:8500") + path)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("the agent says: %s", b)
	}
	return b, err
}

// certificate returns the present certificate of a service.
func certificate(service string) (*tls.Certificate, error) {
	b, err := ask("/v1/agent/connect/ca/leaf/" + service)
	if err != nil {
		return nil, err
	}
	var leaf struct{ CertPEM, PrivateKeyPEM string }
	if err := json.Unmarshal(b, &leaf); err != nil {
		return nil, err
	}
	cert, err := tls.X509KeyPair([]byte(leaf.CertPEM), []byte(leaf.PrivateKeyPEM))
	return &cert, err
}

// authority returns the CA of the cluster.
func authority() (*x509.CertPool, error) {
	b, err := ask("/v1/agent/connect/ca/roots?pem=true")
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(b)
	return pool, err
}
