package clouds

import (
	"bytes"
	"cmp"
	"context"
	"crypto/fips140"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config/discover"
)

func TestEveryProviderIsThere(t *testing.T) {
	if have := slices.Sorted(maps.Keys(providers)); !slices.Equal(have, discover.Providers) {
		t.Errorf("there are %v, and a configuration may name %v", have, discover.Providers)
	}
}

func finder(t *testing.T, text string) (*Finder, *bytes.Buffer) {
	t.Helper()
	q, err := discover.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	return NewFinder(q, hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: &out})), &out
}

// The fake API answers like EC2's DescribeInstances.
func TestAmazon(t *testing.T) {
	fail := false
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := r.ParseForm(); err != nil || r.Form.Get("Action") != "DescribeInstances" || r.Form.Get("Filter.1.Name") != "tag:role" || r.Form.Get("Filter.1.Value.1") != "consul server" {
			t.Errorf("%v %v", r.Form, err)
		}
		if auth := r.Header.Get("Authorization"); !strings.HasPrefix(auth, "AWS4-HMAC-SHA256 Credential=ID-CANARY/") || !strings.Contains(auth, "/eu-west-1/ec2/aws4_request") {
			t.Errorf("signed as %q", auth)
		}
		if fail {
			w.WriteHeader(http.StatusForbidden)
			fmt.Fprint(w, `<Response><Errors><Error><Code>AuthFailure</Code><Message>no key SECRET-CANARY</Message></Error></Errors></Response>`)
			return
		}
		fmt.Fprint(w, `<DescribeInstancesResponse><reservationSet><item><reservationId>r</reservationId><instancesSet>
			<item><instanceId>i-1</instanceId><privateIpAddress>10.0.0.1</privateIpAddress></item>
			<item><instanceId>i-2</instanceId><privateIpAddress>10.0.0.2</privateIpAddress></item></instancesSet></item></reservationSet></DescribeInstancesResponse>`)
	}))
	t.Cleanup(api.Close)
	f, out := finder(t, `provider=aws region=eu-west-1 tag_key=role tag_value="consul server" access_key_id=ID-CANARY secret_access_key=SECRET-CANARY endpoint=`+api.URL)
	addrs, err := f.Addrs(t.Context())
	if err != nil || !slices.Equal(addrs, []string{"10.0.0.1", "10.0.0.2"}) {
		t.Errorf("%v %v", addrs, err)
	}
	fail = true
	_, err = f.Addrs(t.Context())
	if err == nil || !strings.Contains(err.Error(), "AuthFailure") || strings.Contains(err.Error(), "CANARY") {
		t.Error(err)
	}
	if text := out.String(); !strings.Contains(text, "found 2 addresses") || strings.Contains(text, "CANARY") {
		t.Error(text)
	}
}

// The fake API issues tokens and answers like Google's API, in two pages.
func TestGoogle(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		machine := func(ip, tag string) string {
			return `{"networkInterfaces":[{"networkIP":"` + ip + `"}],"tags":{"items":["x","` + tag + `"]},"labels":{"role":"` + tag + `"}}`
		}
		switch {
		case r.URL.Path == "/token":
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprint(w, `{"access_token":"T","token_type":"Bearer","expires_in":3600}`)
		case r.URL.Path == "/computeMetadata/v1/project/project-id" && r.Header.Get("Metadata-Flavor") == "Google":
			fmt.Fprint(w, "my-project")
		case r.URL.Path != "/compute/v1/projects/my-project/aggregated/instances" || r.Header.Get("Authorization") != "Bearer T" || r.FormValue("filter") != "status = RUNNING":
			w.WriteHeader(http.StatusForbidden)
		case r.FormValue("returnPartialSuccess") != "true": // a zone is down
			w.WriteHeader(http.StatusServiceUnavailable)
		case r.FormValue("pageToken") == "":
			fmt.Fprint(w, `{"nextPageToken":"2","items":{"zones/a-1":{"instances":[`+machine("10.0.0.1", "consul")+`,`+machine("10.0.0.9", "web")+`]},"zones/b-1":{"instances":[`+machine("10.0.0.8", "consul")+`]}}}`)
		default:
			fmt.Fprint(w, `{"items":{"zones/a-2":{"instances":[`+machine("10.0.0.2", "consul")+`]},"zones/c":{"warning":{"code":"UNREACHABLE"}}}}`)
		}
	}))
	t.Cleanup(api.Close)
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	credentials, err := json.Marshal(map[string]string{
		"type": "service_account", "client_email": "a@b", "token_uri": api.URL + "/token",
		"private_key": string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})),
	})
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "key.json")
	if err := os.WriteFile(file, credentials, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv(googleMetadataVariable, api.Listener.Addr().String())
	for _, row := range []struct{ query, want, err string }{
		{query: "tag_value=consul zone_pattern=a-.*", want: "10.0.0.1 10.0.0.2"},
		{query: "tag_value=consul", want: "10.0.0.1 10.0.0.2 10.0.0.8"},
		{query: "label_key=role label_value=web", want: "10.0.0.9"},
		{query: "tag_value=x label_key=role label_value=consul zone_pattern=b-1", want: "10.0.0.8"},
		{query: "tag_value=web label_key=role label_value=consul zone_pattern=a-.*"},
		{query: "label_key=other zone_pattern=a-.*"},
		{query: "tag_value=consul zone_pattern=c", err: "Google cannot reach zones/c"},
		{query: "tag_value=consul project_name=other", err: `list the machines of project "other": the answer was 403`},
	} {
		f, _ := finder(t, "provider=gce credentials_file="+file+" "+row.query)
		f.provider = &google{compute: api.URL}
		addrs, err := f.Addrs(t.Context())
		if strings.Join(addrs, " ") != row.want || (err == nil) != (row.err == "") || !strings.Contains(fmt.Sprint(err), row.err) {
			t.Errorf("%s: %v, %v", row.query, addrs, err)
		}
	}
}

func TestFindingNothingIsReported(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<DescribeInstancesResponse/>") }))
	t.Cleanup(api.Close)
	f, _ := finder(t, "provider=aws region=eu-west-1 tag_key=a tag_value=b access_key_id=id secret_access_key=SECRET-CANARY endpoint="+api.URL)
	if _, err := Find([]*discover.Query{f.query}, f.log)(t.Context()); err == nil || !strings.Contains(err.Error(), "no running machine matches") {
		t.Error(err)
	}
}

// A key that a new version of go-discover documents must not get the warning that it has no effect.
func TestKeysOfTheLibraryAreKnown(t *testing.T) {
	documented := regexp.MustCompile(`(?m)^\s+([a-z0-9_]+): `)
	for name, p := range providers {
		help, ok := p.(interface{ Help() string })
		if !ok {
			continue // it is not from the library
		}
		args := map[string]string{}
		for _, m := range documented.FindAllStringSubmatch(help.Help(), -1) {
			args[m[1]] = cmp.Or(map[string]string{"provider": name, "address_type": "public_v4", "timeout": "1s"}[m[1]], "true")
		}
		var text string
		for key, value := range args {
			text += key + "=" + value + " "
		}
		if name == "aliyun" && fips140.Enabled() {
			continue
		}
		f, _ := finder(t, text)
		if warnings, err := f.query.Check(); err != nil || len(warnings) > 0 || len(args) < 4 {
			t.Errorf("%s: %q, %v", text, warnings, err)
		}
	}
}

// slow is a provider that answers after its channel is closed, and counts the searches.
type slow struct {
	answer   chan struct{}
	searches atomic.Int32
}

func (s *slow) Addrs(map[string]string, *log.Logger) ([]string, error) {
	s.searches.Add(1)
	<-s.answer
	return []string{"10.0.0.1"}, nil
}

func TestOneSearchAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := finder(t, "provider=aws")
		s := &slow{answer: make(chan struct{})}
		f.provider = s
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := f.Addrs(ctx); !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
		var tasks sync.WaitGroup
		for range 2 {
			tasks.Go(func() {
				if addrs, err := f.Addrs(t.Context()); err != nil || len(addrs) != 1 {
					t.Error(addrs, err)
				}
			})
		}
		synctest.Wait()
		close(s.answer)
		tasks.Wait()
		if n := s.searches.Load(); n != 1 {
			t.Errorf("%d searches at the same time", n)
		}
		if addrs, err := f.Addrs(t.Context()); err != nil || len(addrs) != 1 || s.searches.Load() != 2 {
			t.Error(addrs, err, s.searches.Load())
		}
	})
}
