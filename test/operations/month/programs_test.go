//go:build linux && month

package month

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"syscall"

	"lictor/test/consul/access"
	"lictor/test/harness"
	"lictor/tlsutil"
)

// holding is something that a program got on the first day, and relies on.
type holding string

const (
	// Callers verify each agent's HTTPS port with the first day's CA, by each name and address in the first day's certificate.
	httpsByName    holding = "HTTPS by name"
	httpsByAddress holding = "HTTPS by address"
	// Both tokens are from an auth method without MaxTokenTTL. One is used on each day, and the other only at the end.
	busyToken holding = "the busy login token"
	idleToken holding = "the idle login token"
	// A service uses its first certificate until it expires. Its peer fetches the CAs for each connection.
	firstServiceCertificate holding = "the service's first certificate"
	// A service fetches its certificate for each connection. Its peer has the first day's CA.
	currentServiceCertificate holding = "the service's current certificate"
	// The image of a fleet's machines contains a join token.
	fleetToken holding = "the fleet's join token"
)

// programs are the users of a cluster.
type programs struct {
	*cluster
	taken    []holding // by the command
	reported map[holding]bool

	ca               *x509.CertPool
	busy, idle       string              // the secrets of the login tokens
	firstCertificate []*x509.Certificate // of the service, with its chain
	joinToken        string
}

// newPrograms returns programs that have logged in.
func newPrograms(c *cluster, taken []holding) *programs {
	p := &programs{cluster: c, taken: taken, reported: map[holding]bool{}}
	provider, bearer := access.Kubernetes(c.T) // the only kind of auth method that Consul 1.7 has
	c.must(p.ask(harness.RootToken, "PUT", "/v1/acl/auth-method", keys{"Name": "pods", "Type": "kubernetes", "Config": provider}, nil))
	c.must(p.ask(harness.RootToken, "PUT", "/v1/acl/binding-rule", keys{"AuthMethod": "pods", "BindType": "service", "BindName": "web"}, nil))
	login := func() string {
		var token struct{ SecretID string }
		c.must(p.ask("", "POST", "/v1/acl/login", keys{"AuthMethod": "pods", "BearerToken": bearer}, &token))
		return token.SecretID
	}
	p.busy, p.idle = login(), login()
	return p
}

// collect gets what the cluster offers and the programs do not have yet. A cluster in plaintext has no CA until the command.
func (p *programs) collect() {
	p.Helper()
	if p.ca == nil && (p.https != nil || p.runsConsul()) {
		var err error
		p.ca, err = p.currentCAs()
		p.must(err)
		p.firstCertificate, err = p.fetchServiceCertificate()
		p.must(err)
	}
	if p.joinToken == "" && p.hasJoinTokens {
		p.joinToken = p.createJoinToken("-uses=100", "-ttl=8000h")
	}
}

// judge fails the test unless a use has failed exactly if the command takes the holding away. It reports each holding once.
func (p *programs) judge(when string, h holding, err error) {
	p.Helper()
	if isAsExpected := slices.Contains(p.taken, h) == (err != nil); isAsExpected || p.reported[h] {
		return
	}
	p.reported[h] = true
	if err != nil {
		p.Errorf("%s fails %s: %v", h, when, err)
	} else {
		p.Errorf("%s works %s, although the command must take it away", h, when)
	}
}

// call uses everything except the idle token and the join token, once.
func (p *programs) call(when string) {
	p.Helper()
	var byName, byAddress error
	for _, port := range p.https {
		for _, name := range port.names {
			byName = cmp.Or(byName, p.callHTTPS(port.Agent, name))
		}
		for _, address := range port.addresses {
			byAddress = cmp.Or(byAddress, p.callHTTPS(port.Agent, address))
		}
	}
	p.judge(when, httpsByName, byName)
	p.judge(when, httpsByAddress, byAddress)
	p.judge(when, busyToken, p.register(p.busy))

	if p.clock.Now().Before(p.firstCertificate[0].NotAfter) {
		cas, err := p.currentCAs()
		p.must(err)
		p.judge(when, firstServiceCertificate, p.verify(p.firstCertificate, cas))
	}
	current, err := p.fetchServiceCertificate()
	if err == nil {
		err = p.verify(current, p.ca)
	}
	p.judge(when, currentServiceCertificate, err)
}

func (p *programs) useIdleToken(when string) {
	p.Helper()
	p.judge(when, idleToken, p.register(p.idle))
}

// checkTokensDoNotExpire is for a cluster whose clock cannot be moved.
func (p *programs) checkTokensDoNotExpire() {
	p.Helper()
	for h, secret := range map[holding]string{busyToken: p.busy, idleToken: p.idle} {
		var token struct{ ExpirationTime string }
		err := p.ask(secret, "GET", "/v1/acl/token/self", nil, &token)
		if token.ExpirationTime != "" {
			err = fmt.Errorf("it expires at %s", token.ExpirationTime)
		}
		p.judge("in the future", h, err)
	}
}

// addMachine lets one more machine of the fleet join, and leave again.
func (p *programs) addMachine(when string) {
	p.Helper()
	if p.joinToken == "" {
		return
	}
	a := p.agents.AddClient(fmt.Sprint("fleet-", len(p.agents.Agents())))
	err := p.join(a, p.joinToken)
	p.judge(when, fleetToken, err)
	if err == nil {
		_, err = a.Stop(syscall.SIGTERM)
		p.must(err)
	}
	a.Kill()
}

func (p *programs) callHTTPS(a *harness.Agent, name string) error {
	request, err := http.NewRequest("GET", "https://"+a.Addr(harness.HTTPSPort)+"/v1/status/leader", nil)
	p.must(err)
	if _, err := send(request, &tls.Config{RootCAs: p.ca, ServerName: name, Time: p.clock.Now}); err != nil {
		return fmt.Errorf("%s as %s: %w", a.Name, name, err)
	}
	return nil
}

// register writes to the catalog with a login token. The servers decide that, and not the client's cache of tokens.
func (p *programs) register(token string) error {
	body := keys{"Node": p.client.Name, "SkipNodeUpdate": true, "Service": keys{"Service": "web"}}
	return p.ask(token, "PUT", "/v1/catalog/register", body, nil)
}

func (p *programs) currentCAs() (*x509.CertPool, error) {
	roots, err := fetchRoots(p.client)
	pool := x509.NewCertPool()
	for _, r := range roots {
		pool.AppendCertsFromPEM([]byte(r.RootCert))
	}
	return pool, err
}

// fetchServiceCertificate uses the management token, so that it fails only because of the certificate.
func (p *programs) fetchServiceCertificate() ([]*x509.Certificate, error) {
	var leaf struct{ CertPEM string }
	if err := p.client.GetJSON("/v1/agent/connect/ca/leaf/web", &leaf); err != nil {
		return nil, err
	}
	return tlsutil.ParseCertificates([]byte(leaf.CertPEM))
}

// verify checks a service's certificate as its peer does in a handshake.
func (p *programs) verify(chain []*x509.Certificate, cas *x509.CertPool) error {
	options := x509.VerifyOptions{Roots: cas, Intermediates: x509.NewCertPool(), CurrentTime: p.clock.Now()}
	for _, cert := range chain[1:] {
		options.Intermediates.AddCert(cert)
	}
	_, err := chain[0].Verify(options)
	return err
}

// ask sends a request to the client's HTTP port, and decodes the response into result. body and result may be nil.
func (p *programs) ask(token, method, path string, body keys, result any) error {
	encoded, err := json.Marshal(body)
	p.must(err)
	request, err := http.NewRequest(method, "http://"+p.client.Addr(harness.HTTPPort)+path, bytes.NewReader(encoded))
	p.must(err)
	request.Header.Set("X-Consul-Token", token)
	response, err := send(request, nil)
	if err != nil || result == nil {
		return err
	}
	return json.Unmarshal(response, result)
}

// send opens a new connection, because an open one would hide a certificate that no longer works. It returns the body of a response with
// the status 200.
func send(request *http.Request, config *tls.Config) ([]byte, error) {
	client := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}, Timeout: harness.Patience}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s %s: %s: %s", request.Method, request.URL.Path, response.Status, body)
	}
	return body, err
}
