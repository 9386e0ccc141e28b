package random_test

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

// TestCheckTargets gives both agents a service for each of the programs that people check, and for the mistakes that they
// make in a check: once in a file, and once through the API. Then Lictor takes over the data of Consul. Each time, the
// catalog must have the same services, and their checks the same status.
func TestCheckTargets(t *testing.T) {
	t.Parallel()
	consul.Find(t)
	all := startPrograms(t).targets(t)
	var inFile []any
	for name, keys := range all {
		inFile = append(inFile, serviceWith("file-"+name, keys))
	}
	p := newPair(t, object{"enable_script_checks": true, "services": inFile}, targetReasons)
	p.rounds(1, func() {
		for name, keys := range all {
			p.prepare(put("/v1/agent/service/register", spelledForAPI(serviceWith("api-"+name, keys))))
		}
		health := func(s *side) (map[string]object, error) { return s.catalogHealth(2 * len(all)) }
		ofConsul, ofLictor := both(p, health)
		for name := range ofConsul {
			p.compare(name, ofConsul[name], ofLictor[name])
			for _, status := range ofLictor[name] {
				p.tally.add(strings.Split(name, "-")[1], status.(string))
			}
		}

		former := p.sides[0]
		for _, statuses := range ofConsul { // without a report, any restart makes a TTL check from the API critical
			for id, status := range statuses {
				if strings.HasPrefix(id, "api-ttl-") {
					_, err := former.Do(http.MethodPut, "/v1/agent/check/update/"+id, fmt.Appendf(nil, `{"Status": %q}`, status))
					harness.Must(t, err)
				}
			}
		}
		former.Kill() // with these checks, Consul takes minutes to stop
		former.Run("")
		harness.Must(t, former.Start())
		harness.Must(t, harness.Poll("Lictor to judge the checks of Consul as its own", func() error {
			taken, err := health(former)
			for name := range ofLictor {
				if err == nil && !maps.Equal(taken[name], ofLictor[name]) {
					err = fmt.Errorf("%s has %v, want %v", name, taken[name], ofLictor[name])
				}
			}
			return err
		}))
	})
	p.tally.need(t, "passing", 1.0/4)
	p.tally.need(t, "critical", 1.0/4)
}

// serviceWith returns a service with other keys. A check with an ID gets one that no other service has.
func serviceWith(name string, keys object) object {
	service := object{"name": name}
	maps.Copy(service, keys)
	if list, ok := keys["checks"].([]any); ok {
		var own []any
		for _, ch := range list {
			ch := maps.Clone(ch.(object))
			if id, ok := ch["id"]; ok {
				ch["id"] = fmt.Sprint(name, "-", id)
			}
			own = append(own, ch)
		}
		service["checks"] = own
	}
	return service
}

// spelledForAPI returns a definition from a file with the keys of the API.
func spelledForAPI(v any) any {
	switch v := v.(type) {
	case []any:
		var out []any
		for _, item := range v {
			out = append(out, spelledForAPI(item))
		}
		return out
	case object:
		out := object{}
		for key, item := range v {
			if key == "id" {
				key = "CheckID"
			}
			out[strings.ReplaceAll(key, "_", "")] = spelledForAPI(item)
		}
		return out
	}
	return v
}

// catalogHealth waits until the agent has n services whose checks all have a result, and the catalog has the same. It returns
// the status of the checks by service and ID.
func (s *side) catalogHealth(n int) (health map[string]object, err error) {
	type result struct{ CheckID, ServiceID, Type, Status, Output string }
	err = harness.Poll("each check to have its result in the catalog", func() error {
		var local map[string]result
		var list []result
		if err := s.GetJSON("/v1/agent/checks", &local); err != nil {
			return err
		}
		if err := s.GetJSON("/v1/health/state/any", &list); err != nil {
			return err
		}
		health = map[string]object{}
		for _, ch := range list {
			if own, ok := local[ch.CheckID]; ok && own.Status == ch.Status && (own.Output != "" || own.Type == "ttl") {
				if health[ch.ServiceID] == nil {
					health[ch.ServiceID] = object{}
				}
				health[ch.ServiceID][ch.CheckID] = ch.Status
				delete(local, ch.CheckID)
			}
		}
		if len(local) > 0 || len(health) != n {
			return fmt.Errorf("%d of %d services have results, and these checks have none: %v", len(health), n, local)
		}
		return nil
	})
	return health, err
}

// answering starts a server that reads the header of a request, sends text and closes the connection. It returns its address.
func answering(t *testing.T, host, text string) string {
	ln, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	harness.Must(t, err)
	t.Cleanup(func() { ln.Close() })
	go func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			go func() {
				defer conn.Close()
				if _, err := http.ReadRequest(bufio.NewReader(conn)); err == nil {
					io.WriteString(conn, text)
				}
			}()
		}
	}()
	return ln.Addr().String()
}

// targets returns the keys of a service for each target. The name begins with the kind.
func (p *programs) targets(t *testing.T) map[string]object {
	host, _, _ := net.SplitHostPort(p.plain)
	periodic := func(keys ...any) object {
		ch := object{"interval": "1s", "timeout": ample}
		for i := 0; i < len(keys); i += 2 {
			ch[keys[i].(string)] = keys[i+1]
		}
		return ch
	}
	one := func(keys ...any) object { return object{"check": periodic(keys...)} }
	page := func(path string, keys ...any) object { return one(append(keys, "http", "http://"+p.plain+path)...) }
	moved := func(code int, to string, keys ...any) object {
		return page(fmt.Sprint("/redirect/", code, "?to=", url.QueryEscape(to)), keys...)
	}
	raw := func(text string) object { return one("http", "http://"+answering(t, host, text)) }
	run := func(args ...string) object { return one("args", args) }
	ttl := func(id, status string) object { return object{"id": id, "ttl": "1h", "status": status} }
	file := func(name string, mode os.FileMode, text string) string {
		path := filepath.Join(t.TempDir(), name)
		harness.Must(t, os.WriteFile(path, []byte(text), mode))
		return path
	}
	_, local, _ := net.SplitHostPort(answering(t, "127.0.0.1", "HTTP/1.1 200 OK\r\n\r\n"))
	well := "http://" + p.plain + "/status/200"
	return map[string]object{
		"http-well":                 page("/status/200"),
		"http-no-content":           page("/status/204"),
		"http-busy":                 page("/status/429"),
		"http-standby":              page("/status/473"),
		"http-down":                 page("/status/503"),
		"http-needs-login":          page("/status/401"),
		"http-with-password":        one("http", "http://monitor:pass%40word@"+p.plain+"/needs?user=monitor"),
		"http-virtual-host":         page("/needs?host=shop.test", "header", object{"Host": []string{"shop.test"}}),
		"http-post":                 page("/needs?method=POST&body=ping", "method", "POST", "body", "ping"),
		"http-head":                 page("/large", "method", "HEAD"),
		"http-metrics":              page("/large"),
		"http-cut-off":              page("/short"),
		"http-hangs":                page("/hang", "timeout", hasty),
		"http-hangs-after-header":   page("/header-only", "timeout", "5s"),
		"http-moved-to-login":       moved(302, "/status/200"),
		"http-moved-to-name":        moved(302, "http://localhost:"+local),
		"http-moved-to-host":        moved(301, "http://"+p.otherHost+"/status/503"),
		"http-moved-to-tls":         moved(308, "https://"+p.secure+"/status/200", "tls_skip_verify", true),
		"http-moved-to-untrusted":   moved(301, "https://"+p.secure+"/status/200"),
		"http-moved-with-host":      moved(302, "/needs?host=shop.test", "header", object{"Host": []string{"shop.test"}}),
		"http-moved-with-password":  one("http", "http://monitor:password@"+p.plain+"/redirect/302?to="+url.QueryEscape("/needs?user=monitor")),
		"http-moved-with-body":      moved(307, "http://"+p.otherPort+"/needs?body=ping", "method", "POST", "body", "ping"),
		"http-moved-for-ever":       page("/hops/100"),
		"http-moved-nowhere":        raw("HTTP/1.1 302 Found\r\n\r\n"),
		"http-self-signed":          one("http", "https://"+p.secure+"/status/200"),
		"http-self-signed-skipped":  one("http", "https://"+p.secure+"/status/200", "tls_skip_verify", true),
		"http-to-tls-port":          one("http", "http://"+p.secure+"/status/200"),
		"http-tls-to-plain-port":    one("http", "https://"+p.plain+"/status/200"),
		"http-old-version":          raw("HTTP/1.0 200 OK\r\n\r\nok"),
		"http-from-netcat":          raw("HTTP/1.1 200\n\nok\n"),
		"http-without-blank-line":   raw("HTTP/1.1 200 OK\r\n"),
		"http-broken-chunks":        raw("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nok"),
		"http-continue":             raw("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\n"),
		"http-binary":               raw("HTTP/1.1 200 OK\r\n\r\n\xff\x00\xfe"),
		"http-to-redis":             raw("-ERR unknown command 'GET'\r\n"),
		"http-to-ssh":               raw("SSH-2.0-OpenSSH_9.2\r\n"),
		"http-localhost":            one("http", "http://localhost:"+local),
		"http-without-host":         one("http", "http://:"+local),
		"http-any-address":          one("http", "http://0.0.0.0:"+local),
		"http-capital-scheme":       one("http", "HTTP://"+p.plain+"/status/200"),
		"http-without-scheme":       one("http", "localhost:"+local+"/health"),
		"http-path-alone":           one("http", "/health"),
		"http-leading-space":        one("http", " "+well),
		"http-template-left":        one("http", "http://"+host+":${PORT}/health"),
		"http-wrong-method":         page("/status/200", "method", "GET /"),
		"http-header-with-newline":  page("/status/200", "header", object{"X-Probe": []string{"1\n"}}),
		"http-negative-numbers":     page("/status/200", "timeout", "-1s", "success_before_passing", -1),
		"http-and-tcp":              one("http", well, "tcp", p.closed),
		"http-and-script":           one("http", well, "args", []string{"false"}),
		"tcp-open":                  one("tcp", p.silent),
		"tcp-closed":                one("tcp", p.closed),
		"tcp-closes-at-once":        one("tcp", p.rude),
		"tcp-localhost":             one("tcp", "localhost:"+local),
		"tcp-without-host":          one("tcp", ":"+local),
		"tcp-without-port":          one("tcp", host),
		"tcp-empty-port":            one("tcp", host+":"),
		"tcp-port-too-high":         one("tcp", host+":80800"),
		"tcp-with-scheme":           one("tcp", "tcp://"+p.plain),
		"tcp-and-grpc":              one("tcp", p.plain, "grpc", p.closed),
		"grpc-server":               one("grpc", p.plain),
		"grpc-service":              one("grpc", p.plain+"/shop.v1.well"),
		"grpc-not-serving":          one("grpc", p.plain+"/sick"),
		"grpc-unknown-service":      one("grpc", p.plain+"/missing"),
		"grpc-tls":                  one("grpc", p.secure, "grpc_use_tls", true, "tls_skip_verify", true),
		"grpc-tls-forgotten":        one("grpc", p.secure, "timeout", hasty),
		"grpc-without-port":         one("grpc", host, "timeout", hasty),
		"script-well":               run(file("check", 0o700, "#!/bin/sh\necho OK\n")),
		"script-nagios-warning":     run("sh", "-c", "echo WARNING; exit 1"),
		"script-nagios-unknown":     run("sh", "-c", "echo UNKNOWN; exit 3"),
		"script-not-executable":     run(file("check", 0o600, "#!/bin/sh\necho OK\n")),
		"script-without-first-line": run(file("check", 0o700, "echo OK\n")),
		"script-from-windows":       run(file("check", 0o700, "#!/bin/sh\r\necho OK\r\n")),
		"script-as-one-word":        run("echo OK"),
		"script-empty":              run(""),
		"script-leaves-a-child":     run("sh", "-c", "echo OK; sleep 2 &"),
		"script-hangs":              one("args", []string{"sleep", "5"}, "timeout", hasty),
		"ttl-passing":               {"checks": []any{ttl("a", "passing")}},
		"ttl-same-id":               {"checks": []any{ttl("a", "passing"), ttl("a", "passing")}},
		"ttl-default-ids":           {"check": object{"ttl": "1h"}, "checks": []any{periodic("http", well)}},
		"ttl-beside-wrong-check":    {"checks": []any{ttl("a", "passing"), periodic("tcp", host)}},
		"alias-of-node":             {"check": object{"alias_node": serverName}},
		"alias-of-well-service":     {"check": object{"alias_service": "file-ttl-passing"}},
		"alias-of-sick-service":     {"check": object{"alias_service": "file-tcp-without-port"}},
	}
}

var targetReasons = []consul.Reason{
	{
		Request: `.*-http-hangs-after-header`, Consul: `"passing"`, Lictor: `"critical"`,
		Why: "Consul does not notice that a program hangs after the header of its page",
	},
	{
		Request: `.*-http-moved-with-body`, Consul: `"passing"`, Lictor: `"critical"`,
		Why: "after a redirect to another host or port, Lictor does not send the body",
	},
}
