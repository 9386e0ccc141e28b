package consul

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"strings"

	"lictor/test/harness"
)

// Request is a request to the HTTP API.
type Request struct {
	Method, Path, Body string
	Token              string
}

// Answer is what the HTTP API answered.
type Answer struct {
	Status int               `json:"status"`
	Header map[string]string `json:"header"`
	Body   any               `json:"body"` // the decoded JSON, or the text if the body is not JSON
}

var client = &http.Client{
	Timeout:       harness.Patience,
	Transport:     &http.Transport{DisableCompression: true},
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// Ask sends a request to an agent. It returns an error only if there is no answer.
func Ask(a *harness.Agent, r Request) (Answer, error) {
	req, err := http.NewRequest(r.Method, "http://"+a.Addr(harness.HTTPPort)+r.Path, strings.NewReader(r.Body))
	if err != nil {
		return Answer{}, err
	}
	if r.Token != "" {
		req.Header.Set("X-Consul-Token", r.Token)
	}
	resp, err := client.Do(req)
	if err != nil {
		return Answer{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	answer := Answer{Status: resp.StatusCode, Header: map[string]string{}, Body: string(body)}
	for name, values := range resp.Header {
		if name != "Date" && name != "Content-Length" {
			answer.Header[name] = strings.Join(values, ", ")
		}
	}
	if json.Valid(body) {
		d := json.NewDecoder(bytes.NewReader(body))
		d.UseNumber()
		answer.Body = nil
		d.Decode(&answer.Body) // it is valid
	}
	return answer, err
}
