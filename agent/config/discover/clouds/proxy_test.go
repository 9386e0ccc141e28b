package clouds

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"testing"
)

// The test asks which way requests would take, and sends none. It needs a process of its own, which
// has not read its proxy yet.
func TestBypassProxy(t *testing.T) {
	const proxy = "http://proxy.invalid:3128"
	if os.Getenv("HTTP_PROXY") != proxy {
		cmd := exec.Command(os.Args[0], "-test.run=^TestBypassProxy$")
		cmd.Env = []string{"HTTP_PROXY=" + proxy, "no_proxy=own.invalid", "GCE_METADATA_HOST=other.invalid:8080"}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
		return
	}
	BypassProxy()
	for host, direct := range map[string]bool{
		"169.254.169.254": true, "169.254.170.2": true, "[fd00:ec2::254]": true, "metadata.google.internal": true,
		"other.invalid:8080": true, "own.invalid": true, "api.invalid": false, "10.0.0.1": false,
	} {
		if via, err := http.ProxyFromEnvironment(httptest.NewRequest(http.MethodGet, "http://"+host, nil)); err != nil || (via == nil) != direct {
			t.Errorf("%s is reached through %v, %v", host, via, err)
		}
	}
	if value, isSet := os.LookupEnv("NO_PROXY"); isSet {
		t.Errorf("programs inherit NO_PROXY=%s", value)
	}
}
