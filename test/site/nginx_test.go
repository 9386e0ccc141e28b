//go:build linux && site

package site

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
)

// The names of the two virtual hosts in the manual.
const (
	apiName   = "api.example.com"
	pagesName = "consul.example.com"
)

// nginxBase lets nginx run as one process in its folder.
const nginxBase = `
daemon off; master_process off; user root; pid nginx.pid; error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
%s
%s
}
`

// startNginx puts nginx in front of the API of the servers, and of the web pages of the agent on its machine.
func (s *site) startNginx() {
	token := s.createToken("workstation", `
		key_prefix "app/" { policy = "write" }
		service_prefix "" { policy = "read" }
		node_prefix "" { policy = "read" }`)
	apiServer := s.example("guides/programs.md", "nginx", "nginx")
	pagesServer := s.adapt(s.example("guides/web-pages.md", "Behind a proxy", "nginx"),
		"proxy_http_version", "proxy_set_header X-Consul-Token "+token+"; proxy_http_version")
	s.write(s.app, "nginx.conf", s.adapt(fmt.Sprintf(nginxBase, apiServer, pagesServer), "/etc/nginx", s.app.dir+"/nginx"))

	companyCA, err := harness.NewCA("company")
	s.must(err)
	cert, err := companyCA.Issue(time.Now().Add(time.Hour), apiName, pagesName)
	s.must(err)
	s.write(s.app, "nginx/lictor.pem", string(cert.CertPEM))
	s.write(s.app, "nginx/lictor-key.pem", string(cert.KeyPEM))
	s.write(s.app, "nginx/ca.pem", string(s.ca))
	s.write(s.app, "nginx/lictor.htpasswd", "visitor:{PLAIN}password\n")
	s.startDaemon(s.app, "nginx", "-p", s.app.dir, "-c", "nginx.conf", "-e", "stderr")

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(companyCA.PEM)
	client := s.workstation.httpClient(&tls.Config{RootCAs: roots})
	client.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return s.workstation.dial(ctx, network, s.app.ip+":443")
	}
	s.visitPages(client)
	apiClient, err := api.NewClient(&api.Config{Address: apiName, Scheme: "https", HttpClient: client, Token: token})
	s.must(err)
	s.useKeys(apiClient.KV())
	s.watchService(apiClient.Health())
}

func (s *site) visitPages(client *http.Client) {
	visit := func(page, want string) func(context.Context) error {
		return func(ctx context.Context) error {
			body, err := get(ctx, client, "https://visitor:password@"+pagesName+page)
			if err == nil && !strings.Contains(string(body), want) {
				err = fmt.Errorf("%s lacks %q", page, want)
			}
			return err
		}
	}
	visitFront := visit("/cluster/", "<title>")
	s.addJudge(frontPage, visitFront)
	s.addProbe(frontPage, s.app, visitFront)
	if !s.isControl { // Consul has one static page, which the browser fills from the API
		s.addProbe(servicePage, s.app, visit("/cluster/services/", ">web<"))
	}
}

// useKeys counts upwards in a key. A read must find the last acknowledged number or a later one, and a stale read any number.
func (s *site) useKeys(kv *api.KV) {
	const key = "app/counter"
	s.operate(s.app, "kv", "put", key, "0")
	var acknowledged atomic.Int64
	s.addProbe(writes, nil, func(ctx context.Context) error {
		next := strconv.FormatInt(acknowledged.Load()+1, 10)
		_, err := kv.Put(&api.KVPair{Key: key, Value: []byte(next)}, new(api.WriteOptions).WithContext(ctx))
		if err == nil {
			acknowledged.Add(1)
		}
		return err
	})
	read := func(options *api.QueryOptions, atLeast int64) error {
		pair, _, err := kv.Get(key, options)
		if err != nil {
			return err
		}
		if pair == nil {
			return fmt.Errorf("%s is missing", key)
		}
		if n, err := strconv.ParseInt(string(pair.Value), 10, 64); err != nil || n < atLeast {
			return fmt.Errorf("%s is %q, although %d was acknowledged", key, pair.Value, atLeast)
		}
		return nil
	}
	s.addProbe(reads, nil, func(ctx context.Context) error {
		return read(new(api.QueryOptions).WithContext(ctx), acknowledged.Load())
	})
	s.addProbe(staleReads, nil, func(ctx context.Context) error {
		return read((&api.QueryOptions{AllowStale: true}).WithContext(ctx), 0)
	})
}

// watchService follows the service with blocking queries that any server may answer, as consul-template does.
func (s *site) watchService(health *api.Health) {
	var index atomic.Uint64
	s.watchInstances(apiInstances, watches, nil, func(ctx context.Context) (addresses []string, err error) {
		options := &api.QueryOptions{AllowStale: true, WaitIndex: index.Load(), WaitTime: time.Second}
		entries, meta, err := health.Service("web", "", true, options.WithContext(ctx))
		if err != nil {
			return nil, err
		}
		index.Store(meta.LastIndex)
		for _, e := range entries {
			addresses = append(addresses, net.JoinHostPort(cmp.Or(e.Service.Address, e.Node.Address), strconv.Itoa(e.Service.Port)))
		}
		return addresses, nil
	})
}
