package config

import (
	"crypto/fips140"
	"fmt"
	"strings"
	"testing"

	"lictor/agent/config/discover"
)

// A query that can never find a machine is a fault, and a setting without effect gets a warning. No cloud is asked here.
func TestCloudQueries(t *testing.T) {
	const keys = " access_key_id=CANARY access_key_secret=CANARY"
	valid := map[string]bool{}
	for _, row := range []struct{ query, fault, warning string }{
		{query: "aliyun region=r tag_key=a tag_value=b" + keys},
		{query: "aliyun tag_key=a tag_value=b" + keys, fault: "needs region"},
		{query: "aliyun region=r tag_key=a tag_value=b", fault: "needs access_key_id and access_key_secret"},
		{query: "aws tag_key=a tag_value=b region=r addr_type=public_v6 service=ec2 endpoint=e access_key_id=i secret_access_key=s session_token=t"},
		{query: "aws tag_key=a tag_value=''"},
		{query: "aws tag_key=a tag_value=b service=ecs ecs_cluster=c ecs_family=f", fault: "service=ecs"},
		{query: "aws tag_name=a tag_value=b", fault: "needs tag_key"},
		{query: "aws tag_key=a", warning: "without tag_value"},
		{query: "aws tag_key=a tag_value=b service=CANARY", warning: "counts as ec2"},
		{query: "aws tag_key=a tag_value=b addr_type=CANARY", warning: "counts as private_v4"},
		{query: "aws tag_key=a tag_value=b ecs_cluster=CANARY", warning: `"ecs_cluster" has no effect`},
		{query: "aws tag_key=a tag_value=b address_type=public_v4", warning: `"address_type" has no effect`},
		{query: "azure tag_name=a tag_value=b tenant_id=t client_id=c subscription_id=s secret_access_key=k msft_telemetry_opt_in=true"},
		{query: "azure resource_group=g vm_scale_set=s"},
		{query: "azure tag_key=a tag_value=b", fault: "set either"},
		{query: "azure tag_name=a tag_value=b resource_group=g", fault: "set either"},
		{query: "digitalocean tag_name=a region=r api_token=CANARY"},
		{query: "digitalocean tag_name=a", fault: "needs api_token"},
		{query: "digitalocean tag_key=a api_token=CANARY", warning: `"tag_key" has no effect`},
		{query: "gce tag_value=a project_name=p zone_pattern=us-.* credentials_file=f"},
		{query: "gce label_key=a label_value=b"},
		{query: "gce label_key=", fault: "set tag_value, or label_key"},
		{query: "gce label_value=b", fault: "set tag_value, or label_key"},
		{query: "gce tag_value=a zone_pattern=*CANARY", fault: "not a regular expression"},
		{query: "gce label_key=a", warning: "without label_value"},
		{query: "gce tag_value=a label_value=b", warning: "without label_key"},
		{query: "linode tag_name=a region=r address_type=vpc_v4 api_token=CANARY"},
		{query: "linode address_type=CANARY", warning: "counts as private_v4"},
		{query: "mdns service=s domain=d timeout=1s v4=false v6=true"},
		{query: "mdns domain=d", fault: "needs service"},
		{query: "mdns service=s timeout=5", fault: "must be a duration"},
		{query: "mdns service=s v6=no", fault: "true or false"},
		{query: "mdns service=s v4=false v6=false", fault: "must be true"},
		{query: "os tag_key=a tag_value=b auth_url=u region=r project_id=p domain_id=d domain_name=n username=u password=CANARY"},
		{query: "os tag_value=b auth_url=u", fault: "needs tag_key"},
		{query: "srv service=s proto=tcp domain=d"},
		{query: "srv service=s", fault: "needs domain"},
		{query: "tencentcloud region=r tag_key=a tag_value=b address_type=public_v4" + keys},
		{query: "tencentcloud tag_key=a tag_value=b" + keys, fault: "needs region"},
		{query: "tencentcloud region=r tag_key=a tag_value=b address_type=public_v6" + keys, fault: "address_type must be"},
	} {
		provider, _, _ := strings.Cut(row.query, " ")
		valid[provider] = valid[provider] || row.fault == ""
		if provider == "aliyun" && fips140.Enabled() {
			continue
		}
		c, err := loadText(t, "a.hcl", fmt.Sprintf(`retry_join = [%q]`, "provider="+row.query))
		if err != nil {
			t.Fatalf("%s: %v", row.query, err)
		}
		says := func(lines []string, want string) bool {
			text := strings.Join(lines, "\n")
			return strings.Contains(text, want) && strings.Contains(text, "retry_join[0]") == (want != "") && !strings.Contains(text, "CANARY")
		}
		if !says(c.Faults, row.fault) || !says(c.Warnings, row.warning) || (len(c.Join.CloudLAN) == 1) != (row.fault == "") {
			t.Errorf("%s: faults %q, warnings %q", row.query, c.Faults, c.Warnings)
		}
	}
	for _, provider := range discover.Providers {
		if !valid[provider] {
			t.Errorf("no row has a valid query for %s", provider)
		}
	}
}

// No list of addresses shows the credentials of a query, whether the list is in use or not. No cloud is asked here.
func TestCloudCredentialsAreHidden(t *testing.T) {
	const list = `["provider=aws tag_key=a tag_value=b region=r access_key_id=i secret_access_key=CANARY"]`
	for _, format := range []string{
		`retry_join = %s`, `start_join = %s`, `server = true, retry_join_wan = %s`, `server = true, start_join_wan = %s`,
		`auto_config { server_addresses = %s }`,
		`auto_config { enabled = true, intro_token = "t", server_addresses = %s }, ca_file = "ca.pem"`,
	} {
		c, err := loadText(t, "a.hcl", fmt.Sprintf(format, list))
		if err != nil {
			t.Errorf("%s: %v", format, err)
			continue
		}
		for key, value := range c.DebugMap() {
			if strings.Contains(fmt.Sprint(value), "CANARY") {
				t.Errorf("%s: %s shows the secret", format, key)
			}
		}
	}
}
