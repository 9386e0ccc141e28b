package discover

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"lictor/internal/text/plural"
)

// providerKeys describes the settings of a provider.
type providerKeys struct {
	required, optional string // space-separated names; a key that an environment variable can replace is optional
	check              func(args map[string]string) (warnings []string, err error)
}

// keysOf has an entry for each of Providers.
var keysOf = map[string]providerKeys{
	"aliyun": {required: "region tag_key access_key_id access_key_secret", optional: "tag_value"},
	"aws": {
		required: "tag_key", check: checkAmazon,
		optional: "tag_value region addr_type access_key_id secret_access_key session_token service endpoint",
	},
	"azure": {
		optional: "tag_name tag_value resource_group vm_scale_set tenant_id client_id subscription_id secret_access_key msft_telemetry_opt_in",
		check:    checkAzure,
	},
	"digitalocean": {required: "api_token", optional: "tag_name region"},
	"gce":          {optional: "tag_value label_key label_value project_name zone_pattern credentials_file", check: checkGoogle},
	"linode":       {optional: "tag_name region address_type api_token", check: checkLinode},
	"mdns":         {required: "service", optional: "domain timeout v4 v6", check: checkMDNS},
	"os": {
		required: "tag_key",
		optional: "tag_value auth_url region project_id project_name domain_id domain_name user_name password token insecure",
	},
	"srv":          {required: "service domain", optional: "proto"},
	"tencentcloud": {required: "region tag_key access_key_id access_key_secret", optional: "tag_value address_type", check: checkTencent},
}

// Check returns an error if the query can never find a machine, and warnings for misleading settings. It makes no
// network requests. The error and the warnings contain no value of the query.
func (q *Query) Check() (warnings []string, err error) {
	keys := keysOf[q.provider]
	if keys.check != nil {
		if warnings, err = keys.check(q.args); err != nil {
			return nil, fmt.Errorf("provider %s: %w", q.provider, err)
		}
	}
	known := strings.Fields(keys.required + " " + keys.optional)
	missing := slices.DeleteFunc(strings.Fields(keys.required), func(key string) bool { return q.args[key] != "" })
	if len(missing) > 0 {
		return nil, fmt.Errorf("provider %s needs %s", q.provider, plural.List(missing))
	}
	for _, key := range slices.Sorted(maps.Keys(q.args)) {
		if key != "provider" && !slices.Contains(known, key) {
			warnings = append(warnings, fmt.Sprintf("%.32q has no effect; provider %s has %s", key, q.provider, plural.List(known)))
		}
	}
	for _, kind := range []string{"tag", "label"} {
		_, hasValue := q.args[kind+"_value"]
		if slices.Contains(known, kind+"_key") && q.args[kind+"_key"] != "" && !hasValue {
			warnings = append(warnings, fmt.Sprintf("without %[1]s_value, it finds only machines whose %[1]s is empty", kind))
		}
	}
	return warnings, nil
}

// warnOfUnknownValue returns a warning if a setting is not one of values. The provider then uses values[0].
func warnOfUnknownValue(args map[string]string, key string, values ...string) []string {
	if args[key] == "" || slices.Contains(values, args[key]) {
		return nil
	}
	return []string{fmt.Sprintf("%s is not one of %s, so it counts as %s", key, strings.Join(values, ", "), values[0])}
}

func checkAmazon(args map[string]string) ([]string, error) {
	if args["service"] == "ecs" {
		return nil, errors.New("Lictor does not support service=ecs; give addresses instead, or a DNS name that has them")
	}
	return append(warnOfUnknownValue(args, "service", "ec2"), warnOfUnknownValue(args, "addr_type", "private_v4", "public_v4", "public_v6")...), nil
}

func checkAzure(args map[string]string) ([]string, error) {
	selectors := []string{"tag_name", "tag_value", "resource_group", "vm_scale_set"}
	given := slices.DeleteFunc(selectors, func(key string) bool { return args[key] == "" })
	switch strings.Join(given, " ") {
	case "tag_name tag_value", "resource_group vm_scale_set":
		return nil, nil
	}
	return nil, errors.New("set either tag_name and tag_value, or resource_group and vm_scale_set")
}

func checkGoogle(args map[string]string) ([]string, error) {
	_, err := regexp.Compile(args["zone_pattern"])
	switch {
	case err != nil:
		return nil, errors.New("zone_pattern is not a regular expression")
	case args["label_key"] != "":
		return nil, nil
	case args["tag_value"] == "":
		return nil, errors.New("set tag_value, or label_key and label_value")
	case args["label_value"] != "":
		return []string{"label_value has no effect without label_key"}, nil
	}
	return nil, nil
}

func checkLinode(args map[string]string) ([]string, error) {
	return warnOfUnknownValue(args, "address_type", "private_v4", "public_v4", "private_v6", "public_v6", "vpc_v4"), nil
}

func checkMDNS(args map[string]string) ([]string, error) {
	if text := args["timeout"]; text != "" {
		if d, err := time.ParseDuration(text); err != nil || d < 0 {
			return nil, errors.New("timeout must be a duration such as 5s")
		}
	}
	anyAllowed := false
	for _, key := range []string{"v4", "v6"} {
		allowed, err := strconv.ParseBool(cmp.Or(args[key], "true"))
		if err != nil {
			return nil, fmt.Errorf("%s must be true or false", key)
		}
		anyAllowed = anyAllowed || allowed
	}
	if !anyAllowed {
		return nil, errors.New("one of v4 and v6 must be true")
	}
	return nil, nil
}

func checkTencent(args map[string]string) ([]string, error) {
	if !slices.Contains([]string{"", "private_v4", "public_v4"}, args["address_type"]) {
		return nil, errors.New("address_type must be private_v4 or public_v4")
	}
	return nil, nil
}
