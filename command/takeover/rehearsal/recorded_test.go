package rehearsal

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"

	"lictor/agent/httpapi/inprocess"
)

const recordings = "../../../agent/server/fsm/testdata/consul/"

// Consul 1.10.11 and 1.21.4 have given these snapshots and answers. Lictor's are used for the questions that they did not get.
func TestRecordedClustersOfConsul(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"old-1.10", "acl-mesh", "single-wal", "three"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			snapshot, err := os.ReadFile(recordings + name + ".snap")
			if err != nil {
				t.Fatal(err)
			}
			answers := recordedAnswers(t, name)
			var others *standby
			cluster := API{URL: url.URL{Scheme: "http", Host: "localhost"}}
			cluster.Client = &http.Client{Transport: inprocess.RoundTripper(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				question := strings.TrimRight(strings.TrimSuffix(r.URL.RequestURI(), "consistent"), "?&")
				switch a, recorded := answers[question]; {
				case question == "/v1/snapshot":
					w.Write(snapshot)
				case question == "/v1/acl/token/self":
					w.WriteHeader(answers["/v1/acl/tokens"].Status)
					w.Write([]byte("{}"))
				case question == "/v1/agent/members":
					w.Write([]byte("[]"))
				case recorded:
					w.WriteHeader(a.Status)
					w.Write(a.Body)
				default:
					body, _, err := others.api.get(r.Context(), r.URL.Path, r.URL.RawQuery)
					if err != nil {
						t.Errorf("%s: %v", question, err)
					}
					json.NewEncoder(w).Encode(body)
				}
			}))}
			if others, err = (&run{cluster: cluster}).newStandby(t.Context(), withoutExamination); err != nil {
				t.Fatal(err)
			}
			r, err := Run(t.Context(), cluster, Options{}, func(string) {})
			if err != nil {
				t.Fatal(err)
			}
			for _, d := range r.Differences {
				t.Errorf("%+v", d)
			}
			for _, c := range r.Objects {
				if c.Same == 0 || c.Hidden > 0 || c.Changing > 0 && c.Kind != "tokens" { // one token has expired since
					t.Errorf("%+v", c)
				}
			}
			if name != "old-1.10" && countOf(r, signed.name).Same != 1 {
				t.Errorf("no certificate was signed: %+v", r.Settings)
			}
			if len(r.Objects) < 7 {
				t.Errorf("compared only %+v", r.Objects)
			}
		})
	}
}

type recordedAnswer struct {
	Status int
	Body   json.RawMessage
}

func recordedAnswers(t *testing.T, name string) (answers map[string]recordedAnswer) {
	t.Helper()
	packed, err := os.ReadFile(recordings + name + ".expected.json.gz")
	if err != nil {
		t.Fatal(err)
	}
	z, err := gzip.NewReader(bytes.NewReader(packed))
	if err == nil {
		err = json.NewDecoder(z).Decode(&answers)
	}
	if err != nil {
		t.Fatal(err)
	}
	return answers
}
