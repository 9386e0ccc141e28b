package clouds

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sts"
)

// The settings of Amazon's tools decide which API is asked. Nothing is sent here.
func TestAddressOfAmazonsAPI(t *testing.T) {
	const here = "http://127.0.0.1:1"
	file := filepath.Join(t.TempDir(), "config")
	if err := os.WriteFile(file, []byte("[default]\nservices = local\n[services local]\nec2 =\n  endpoint_url = "+here+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct{ region, env, want string }{
		{"eu-west-1", "", "https://ec2.eu-west-1.amazonaws.com"},
		{"cn-north-1", "", "https://ec2.cn-north-1.amazonaws.com.cn"},
		{"us-gov-west-1", "", "https://ec2.us-gov-west-1.amazonaws.com"},
		{"us-iso-east-1", "", "https://ec2.us-iso-east-1.c2s.ic.gov"},
		{"eusc-de-east-1", "", "https://ec2.eusc-de-east-1.amazonaws.eu"},
		{"us-east-1", "AWS_USE_FIPS_ENDPOINT=true", "https://ec2-fips.us-east-1.amazonaws.com"},
		{"us-gov-west-1", "AWS_USE_FIPS_ENDPOINT=true", "https://ec2.us-gov-west-1.amazonaws.com"},
		{"us-east-1", "AWS_USE_DUALSTACK_ENDPOINT=true", "https://ec2.us-east-1.api.aws"},
		{"us-east-1", "AWS_ENDPOINT_URL=" + here, here},
		{"us-east-1", "AWS_ENDPOINT_URL_EC2=" + here + " AWS_ENDPOINT_URL=http://127.0.0.1:2", here},
		{"us-east-1", "AWS_ENDPOINT_URL_STS=" + here, "https://ec2.us-east-1.amazonaws.com"},
		{"us-east-1", "AWS_ENDPOINT_URL=" + here + " AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true", "https://ec2.us-east-1.amazonaws.com"},
		{"us-east-1", "AWS_CONFIG_FILE=" + file, here},
	} {
		t.Run(strings.TrimSpace(row.region+" "+strings.ReplaceAll(row.env, file, "file")), func(t *testing.T) {
			t.Setenv("AWS_CONFIG_FILE", os.DevNull)
			t.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull)
			for _, setting := range strings.Fields(row.env) {
				key, value, _ := strings.Cut(setting, "=")
				t.Setenv(key, value)
			}
			cfg, err := config.LoadDefaultConfig(t.Context(), config.WithRegion(row.region), config.WithCredentialsProvider(credentials.NewStaticCredentialsProvider("id", "a secret key", "")))
			if err != nil {
				t.Fatal(err)
			}
			c, err := newEC2(t.Context(), cfg, "")
			if err != nil {
				t.Fatal(err)
			}
			if c.url != row.want {
				t.Errorf("%s, want %s", c.url, row.want)
			}
		})
	}
}

// The API limits how often it can be asked. It says so, and the next attempt succeeds.
func TestAmazonIsAskedAgain(t *testing.T) {
	asked, failures := 0, []string{"503 RequestLimitExceeded", "500 InternalError"}
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if asked++; asked <= len(failures) {
			var status int
			var code string
			fmt.Sscan(failures[asked-1], &status, &code)
			w.WriteHeader(status)
			fmt.Fprintf(w, "<Response><Errors><Error><Code>%s</Code></Error></Errors></Response>", code)
			return
		}
		fmt.Fprint(w, "<DescribeInstancesResponse><nextToken>2</nextToken></DescribeInstancesResponse>")
	}))
	t.Cleanup(api.Close)
	c := &ec2{url: api.URL, Options: sts.Options{
		Region: "eu-west-1", HTTPClient: api.Client(), Credentials: credentials.NewStaticCredentialsProvider("id", "a secret key", ""),
		Retryer: retry.NewStandard(func(o *retry.StandardOptions) {
			o.Backoff = retry.BackoffDelayerFunc(func(int, error) (time.Duration, error) { return 0, nil })
		}),
	}}
	if found, err := c.describe(t.Context(), ""); err != nil || found.NextToken != "2" || asked != 3 {
		t.Errorf("%+v, %v after %d requests", found, err, asked)
	}
	asked, failures = 0, []string{"401 AuthFailure"}
	if _, err := c.describe(t.Context(), ""); err == nil || asked != 1 {
		t.Errorf("%v after %d requests, want the refusal of the first", err, asked)
	}
}
