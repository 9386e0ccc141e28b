package spelling_test

import (
	"strings"
	"testing"

	"lictor/internal/text/spelling"
)

func TestNearest(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("encrypt", 20)
	candidates := []string{"encrypt", "encrypt_verify_incoming", "node_name", "server", long}
	for word, want := range map[string]string{
		"encript":          "encrypt",
		"nodename":         "node_name",
		"sevrer":           "server", // neighbours swapped
		"enc":              "encrypt",
		"en":               "",
		"datacenter":       "",
		"":                 "",
		long + "s":         "",
		"encrypt_verify_i": "encrypt_verify_incoming",
	} {
		if got := spelling.Nearest(word, candidates); got != want {
			t.Errorf("Nearest(%q) = %q, want %q", word, got, want)
		}
	}
}

func TestMistyped(t *testing.T) {
	t.Parallel()
	known := []string{"bind_addr", "node_name", "ports", "rpc_max_conns_per_client", "retry_join", "info_threshold_days", "data_dir"}
	words := map[string]bool{"grpc": true, "namespace": true}
	for _, key := range known {
		for _, word := range spelling.Words(key) {
			words[word] = true
		}
	}
	for key, want := range map[string]string{
		"nodename":                  "node_name",
		"node-name":                 "node_name",
		"bind_address":              "bind_addr",
		"port":                      "ports",
		"retry_jion":                "retry_join",
		"rpc_max_con_per_clients":   "rpc_max_conns_per_client",
		"grpc_max_conns_per_client": "", // all its words are known
		"data_directory":            "data_dir",
		"join_retry":                "retry_join",
		"error_threshold_days":      "",
		"node_namespace":            "",
		"retry_max":                 "",
		"telemetry":                 "",
		"x":                         "",
		"":                          "",
	} {
		if got := spelling.NewKeys(known).Mistyped(key, func(word string) bool { return words[word] }); got != want {
			t.Errorf("Mistyped(%q) = %q, want %q", key, got, want)
		}
	}
}
