package login

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strings"

	"lictor/agent/acl/issuer"
	"lictor/internal/limit"
)

// kubernetes asks the API server of a Kubernetes cluster about the tokens of its service accounts.
type kubernetes struct {
	host      *url.URL
	token     string // of the service account that reviews tokens; a secret
	client    *http.Client
	semaphore chan struct{} // limits concurrent requests, which unauthenticated callers can cause
}

const (
	maxReviews     = 16
	maxAccountJWT  = 16 << 10 // bytes
	accountPrefix  = "system:serviceaccount:"
	nameAnnotation = "consul.hashicorp.com/service-name"
)

// jsonWebToken matches the form of a JSON Web Token.
var jsonWebToken = regexp.MustCompile(`^[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+$`)

func (m *Method) useKubernetes(config map[string]any) error {
	var cfg struct{ Host, CACert, ServiceAccountJWT string }
	if err := decodeConfig(config, &cfg); err != nil {
		return err
	}
	switch {
	case cfg.Host == "":
		return errors.New("Config: Host is missing: the address of the Kubernetes API server")
	case !jsonWebToken.MatchString(cfg.ServiceAccountJWT):
		return errors.New("Config: ServiceAccountJWT must be the token of a service account that may review tokens")
	}
	address := cfg.Host
	if !strings.Contains(address, "://") {
		address = "https://" + address
	}
	transport, err := issuer.Transport("Host", address, "CACert", cfg.CACert)
	if err != nil {
		return err
	}
	host, err := url.Parse(address)
	if err != nil {
		return err
	}
	isLoopback := net.ParseIP(host.Hostname()).IsLoopback() || host.Hostname() == "localhost"
	if host.Scheme != "https" && !isLoopback {
		return errors.New("Config: Host must be an HTTPS address, because credentials are sent there")
	}
	m.addressKey = "Host"
	m.attributes = attributes{
		"serviceaccount": textMap, "serviceaccount.namespace": oneText, "serviceaccount.name": oneText, "serviceaccount.uid": oneText,
	}
	m.source = &kubernetes{host, cfg.ServiceAccountJWT, &http.Client{Transport: transport}, make(chan struct{}, maxReviews)}
	return nil
}

// tokenReview is the object with which the API server checks a token.
type tokenReview struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Spec       struct {
		Token string `json:"token"`
	} `json:"spec"`
	Status struct {
		Authenticated bool `json:"authenticated"`
		User          struct {
			Username string `json:"username"`
			UID      string `json:"uid"`
		} `json:"user"`
		Error string `json:"error"`
	} `json:"status"`
}

// review asks the API server whose token this is.
func (k *kubernetes) review(ctx context.Context, token string) (*tokenReview, error) {
	r := &tokenReview{APIVersion: "authentication.k8s.io/v1", Kind: "TokenReview"}
	r.Spec.Token = token
	answer := &tokenReview{}
	if _, err := k.call(ctx, http.MethodPost, r, answer, "apis", "authentication.k8s.io", "v1", "tokenreviews"); err != nil {
		return nil, fmt.Errorf("review a token: %w", err)
	}
	return answer, nil
}

// testSettings reviews the method's own token, which needs the same Kubernetes permission as a login.
func (k *kubernetes) testSettings(ctx context.Context) error {
	r, err := k.review(ctx, k.token)
	if err == nil && !r.Status.Authenticated {
		err = errors.New("the API server does not accept ServiceAccountJWT")
	}
	if err != nil {
		return &ProviderError{err}
	}
	return nil
}

// verify asks the API server whose token this is, and then reads that service account. The name in the identity is the name of
// the account, unless the annotation nameAnnotation gives another one.
func (k *kubernetes) verify(ctx context.Context, bearer string) (*Identity, error) {
	switch {
	case bearer == "":
		return nil, &RefusedError{issuer.Missing, "there is no bearer token"}
	case len(bearer) > maxAccountJWT:
		return nil, limit.LoginSize.Mark(&RefusedError{issuer.Malformed, fmt.Sprintf("the bearer token has more than %d bytes", maxAccountJWT)})
	case !jsonWebToken.MatchString(bearer):
		return nil, &RefusedError{issuer.Malformed, "the bearer token is not the token of a service account"}
	}
	r, err := k.review(ctx, bearer)
	if err != nil {
		return nil, &ProviderError{err}
	}
	if !r.Status.Authenticated || r.Status.Error != "" {
		return nil, &RefusedError{
			issuer.Signature, "the Kubernetes API server does not accept the bearer token: it may have expired, or be for another cluster",
		}
	}
	namespace, name, ok := strings.Cut(strings.TrimPrefix(r.Status.User.Username, accountPrefix), ":")
	isServiceAccount := ok && strings.HasPrefix(r.Status.User.Username, accountPrefix) && namespace != "" && name != ""
	if !isServiceAccount {
		return nil, &RefusedError{issuer.Malformed, "the bearer token is not the token of a service account"}
	}
	var account struct {
		Metadata struct {
			UID         string            `json:"uid"`
			Annotations map[string]string `json:"annotations"`
		} `json:"metadata"`
	}
	status, err := k.call(ctx, http.MethodGet, nil, &account, "api", "v1", "namespaces", namespace, "serviceaccounts", name)
	if status != http.StatusNotFound && err != nil {
		return nil, &ProviderError{fmt.Errorf("read a service account: %w", err)}
	}
	// The token's account may have been deleted, and another account created with the same name.
	if status == http.StatusNotFound || account.Metadata.UID != r.Status.User.UID {
		return nil, &RefusedError{issuer.Expired, "the service account has been deleted"}
	}
	if annotatedName := account.Metadata.Annotations[nameAnnotation]; annotatedName != "" {
		name = annotatedName
	}
	return &Identity{groups: map[string]any{"serviceaccount": map[string]string{
		"namespace": namespace, "name": name, "uid": account.Metadata.UID,
	}}}, nil
}

// call sends a request to the API server. Its errors never quote the response, which can contain the token.
func (k *kubernetes) call(ctx context.Context, method string, body, reply any, path ...string) (status int, err error) {
	select {
	case k.semaphore <- struct{}{}:
		defer func() { <-k.semaphore }()
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
	var text bytes.Buffer
	if body != nil {
		if err := json.NewEncoder(&text).Encode(body); err != nil {
			return 0, err
		}
	}
	for i := range path {
		path[i] = url.PathEscape(path[i])
	}
	r, err := http.NewRequestWithContext(ctx, method, k.host.JoinPath(path...).String(), &text)
	if err != nil {
		return 0, err
	}
	r.Header.Set("Authorization", "Bearer "+k.token)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Accept", "application/json")
	resp, err := k.client.Do(r)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return resp.StatusCode, fmt.Errorf("the Kubernetes API server answered %d to %s %s (see the rights of ServiceAccountJWT)",
			resp.StatusCode, method, r.URL.Path)
	}
	answer, err := io.ReadAll(resp.Body)
	if err == nil && json.Unmarshal(answer, reply) != nil {
		err = errors.New("the answer of the Kubernetes API server is not the expected JSON")
	}
	return resp.StatusCode, err
}
