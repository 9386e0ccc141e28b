package clouds

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
)

// fakeAzure answers every request of the library in memory: those for a token, and those for the two lists.
type fakeAzure struct{}

func (fakeAzure) RoundTrip(r *http.Request) (*http.Response, error) {
	const (
		login = "https://login.microsoftonline.com/tenant"
		api   = "https://management.azure.com/subscriptions/sub"
	)
	nic := func(ip, tags string) string {
		return `{"tags":` + tags + `,"properties":{"ipConfigurations":[{"properties":{"privateIPAddress":"` + ip + `"}},{"properties":{}}]}}`
	}
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	switch at := r.URL.String(); {
	case strings.Contains(at, "/discovery/instance"):
		fmt.Fprint(w, `{"tenant_discovery_endpoint":"`+login+`/v2.0/.well-known/openid-configuration"}`)
	case strings.HasSuffix(r.URL.Path, "/openid-configuration"):
		fmt.Fprint(w, `{"authorization_endpoint":"`+login+`/authorize","token_endpoint":"`+login+`/token","issuer":"`+login+`/v2.0"}`)
	case at == login+"/token" && r.FormValue("client_secret") == "SECRET-CANARY":
		fmt.Fprint(w, `{"access_token":"T","token_type":"Bearer","expires_in":3600}`)
	case r.Header.Get("Authorization") != "Bearer T":
		w.WriteHeader(http.StatusForbidden)
	case at == api+"/providers/Microsoft.Network/networkInterfaces?api-version=2022-01-01":
		fmt.Fprint(w, `{"nextLink":"`+api+`/more","value":[`+nic("10.0.0.1", `{"role":"consul"}`)+`,`+nic("10.0.0.8", `{"role":"web"}`)+`,`+nic("10.0.0.9", "null")+`]}`)
	case at == api+"/more":
		fmt.Fprint(w, `{"value":[`+nic("10.0.0.2", `{"role":"consul"}`)+`,{"tags":{"role":"consul"}}]}`)
	case at == api+"/resourceGroups/group/providers/microsoft.Compute/virtualMachineScaleSets/servers/networkInterfaces?api-version=2018-10-01":
		fmt.Fprint(w, `{"value":[`+nic("10.0.1.1", "null")+`,`+nic("10.0.1.2", `{"role":"web"}`)+`]}`)
	case strings.Contains(at, "/virtualMachineScaleSets/empty/"):
		fmt.Fprint(w, `{"value":[]}`)
	default:
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, `{"error":{"code":"ResourceNotFound","message":"nothing for SECRET-CANARY"}}`)
	}
	resp := w.Result()
	resp.Request = r
	return resp, nil
}

func TestAzure(t *testing.T) {
	t.Setenv("ARM_SUBSCRIPTION_ID", "sub")
	t.Setenv("AZURE_AUTHORITY_HOST", "")
	t.Setenv("AZURE_REGIONAL_AUTHORITY_NAME", "")
	for _, tt := range []struct {
		query string
		want  []string
		err   string
	}{
		{query: "tag_name=role tag_value=consul", want: []string{"10.0.0.1", "10.0.0.2"}},
		{query: "resource_group=group vm_scale_set=servers", want: []string{"10.0.1.1", "10.0.1.2"}},
		{query: "tag_name=role tag_value=nobody"},
		{query: "resource_group=group vm_scale_set=empty", err: "no interfaces"},
		{query: "resource_group=group vm_scale_set=others", err: "ResourceNotFound"},
		{query: "tag_name=role tag_value=consul vm_scale_set=servers", err: "set either"},
		{query: `tag_name=role tag_value=consul subscription_id=""`, err: "subscription_id is missing"},
	} {
		f, log := finder(t, "provider=azure tenant_id=tenant client_id=client secret_access_key=SECRET-CANARY "+tt.query)
		f.provider = azure{transport: fakeAzure{}}
		addrs, err := f.Addrs(t.Context())
		if !slices.Equal(addrs, tt.want) || (err == nil) != (tt.err == "") || !strings.Contains(fmt.Sprint(err), tt.err) {
			t.Errorf("%s: %v, %v", tt.query, addrs, err)
		}
		if said := fmt.Sprint(err, log); strings.Contains(said, "CANARY") {
			t.Errorf("%s: %s", tt.query, said)
		}
	}
}
