package backup

import (
	"errors"
	"net/http"
	"strings"
	"testing"
)

// The operator of a self-hosted store chooses the name of its region.
func TestAnyRegionWorksWithAnEndpoint(t *testing.T) {
	for _, region := range []string{"site_1", "US", "a.b", ":default", "my site", "zürich", "-a", strings.Repeat("a", 70)} {
		for _, test := range []struct {
			s   Settings
			env map[string]string
		}{
			{Settings{Region: region, Endpoint: "https://s3.test"}, nil},
			{Settings{Region: region, Endpoint: "https://s3.test", AddressingStyle: "virtual"}, nil},
			{Settings{Region: region, AddressingStyle: "path"}, map[string]string{"AWS_ENDPOINT_URL_S3": "https://s3.test"}},
			{Settings{Endpoint: "https://s3.test"}, map[string]string{"AWS_REGION": region}},
		} {
			test.s.Bucket = "backups"
			b := bucketWith(t, test.s, test.env, func(r *http.Request) (*http.Response, error) {
				if got := r.Header.Get("Authorization"); !strings.Contains(got, "/"+region+"/s3/") || !strings.HasSuffix(r.URL.Host, "s3.test") {
					t.Errorf("%+v: the request to %s has the signature %s", test, r.URL, got)
				}
				return answerWith(204, ""), nil
			})
			if err := errors.Join(CheckBucket(t.Context(), test.s), b.remove(t.Context(), "name")); err != nil {
				t.Errorf("%+v: %v", test, err)
			}
		}
	}
}

const accessPoint = "arn:aws:s3:us-west-2:123456789012:accesspoint:backups"

func TestAccessPointInAnotherRegion(t *testing.T) {
	b := bucketWith(t, Settings{Bucket: accessPoint, Region: "us-east-1"}, nil, func(r *http.Request) (*http.Response, error) {
		if got := r.Header.Get("Authorization"); !strings.Contains(got, "/us-west-2/s3/") {
			t.Errorf("the signature is %s", got)
		}
		return answerWith(204, ""), nil
	})
	must(t, b.remove(t.Context(), "name"))
}

func TestCheckRefusesWhatCannotBeSent(t *testing.T) {
	for _, test := range []struct {
		s    Settings
		want string // "" if the settings work
	}{
		{Settings{Bucket: "backups", Region: "eu-west-1"}, ""},
		{Settings{Bucket: "backups", Region: "fips-us-east-1"}, ""},
		{Settings{Bucket: "backups", Endpoint: "https://s3.test"}, ""},
		{Settings{Bucket: accessPoint, Region: "us-east-1"}, ""},
		{Settings{Bucket: "backups", Region: "site_1"}, "region"},
		{Settings{Bucket: "backups", Region: "a.b"}, "region"},
		{Settings{Bucket: "backups", Region: "fips-us-east-1", Endpoint: "https://s3.test"}, "FIPS"},
		{Settings{Bucket: accessPoint, Region: "us-west-2", AddressingStyle: "path"}, "Path-style"},
		{Settings{Bucket: "arn:aws:s3:::backups", Region: "us-west-2"}, "ARN"},
	} {
		b := bucketWith(t, test.s, nil, func(*http.Request) (*http.Response, error) { return answerWith(204, ""), nil })
		sendErr, err := b.remove(t.Context(), "name"), CheckBucket(t.Context(), test.s)
		if works := test.want == ""; (sendErr == nil) != works || (err == nil) != works || !works && !strings.Contains(err.Error(), test.want) {
			t.Errorf("%+v: the check returns %v, and a request %v; want %q", test.s, err, sendErr, test.want)
		}
	}
	if err := CheckBucket(t.Context(), Settings{Bucket: "backups", Region: "site\n", Endpoint: "https://s3.test"}); err == nil {
		t.Error("a region that no header can carry is accepted")
	}
	if err := CheckBucket(t.Context(), Settings{Bucket: "backups"}); err != nil {
		t.Errorf("the agent's environment or machine may supply the region: %v", err)
	}
}
