package clouds

import (
	"cmp"
	"net/http"
	"net/url"
	"os"
	"strings"
)

// metadataServers are the addresses at which a cloud machine gets its region, project and credentials. A proxy cannot
// reach them, or would return the data of the proxy's own machine.
var metadataServers = []string{
	"169.254.0.0/16", // Amazon, Azure, Google, OpenStack and others
	"fd00:ec2::/64",  // Amazon
	"metadata.google.internal",
	"100.100.100.200", // Alibaba
	"metadata.tencentyun.com",
}

// BypassProxy makes this process reach metadata servers directly, also if HTTP_PROXY is set. It
// must be called before the first HTTP request, and before the first program is started.
//
// Not all cloud libraries accept an HTTP client, but all use http.ProxyFromEnvironment, which reads the environment
// once. So NO_PROXY is changed only for that first call, and programs that the agent runs do not inherit the change.
func BypassProxy() {
	given, isSet := os.LookupEnv("NO_PROXY")
	direct := append([]string{cmp.Or(given, os.Getenv("no_proxy")), os.Getenv(googleMetadataVariable)}, metadataServers...)
	os.Setenv("NO_PROXY", strings.Join(direct, ","))
	_, _ = http.ProxyFromEnvironment(&http.Request{URL: &url.URL{}})
	if isSet {
		os.Setenv("NO_PROXY", given)
	} else {
		os.Unsetenv("NO_PROXY")
	}
}
