package clouds

import (
	"cmp"
	"net/http"
	"net/url"
	"os"
	"strings"
)

// metadataServers are where a machine of a cloud asks for its region, project and credentials. A
// proxy cannot reach them, or would get the answers about its own machine.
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
// Not all libraries of clouds take an HTTP client, but all use http.ProxyFromEnvironment. That
// reads the environment once, so NO_PROXY is changed only for this moment, and programs that the
// agent runs do not inherit the change.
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
