//go:build image && linux

package image

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// service has the keys of a Compose service that the runner knows.
type service struct {
	Entrypoint, Command  words // nil: as the image says
	Environment, Sysctls variables
	Hostname, User       string
	Volumes              []string
	Healthcheck          healthcheck
	Deploy               struct{ Replicas int }
	CPUs                 float64
	MemLimit             int64        `yaml:"mem_limit"`
	ContainerName        string       `yaml:"container_name"`
	ReadOnly             bool         `yaml:"read_only"`
	CapDrop              []string     `yaml:"cap_drop"`
	SecurityOpt          []string     `yaml:"security_opt"`
	StopSignal           string       `yaml:"stop_signal"`
	DependsOn            dependencies `yaml:"depends_on"`

	// These keys have no effect. The test chooses the image, reaches all ports, and expects that no agent crashes.
	Image, Restart string
	Ports          []string
}

type healthcheck struct {
	Test []string

	// These keys have no effect: the test waits until the check passes.
	Interval, Timeout, Retries string
}

// parseCompose returns the services of a Compose file. It refuses what the runner does not know.
func parseCompose(text string) (map[string]*service, error) {
	if strings.Contains(strings.ReplaceAll(text, "$$", ""), "$") {
		return nil, errors.New("variables of the host are not supported")
	}
	var file struct {
		Services   map[string]*service
		Volumes    map[string]*struct{}
		Extensions map[string]any `yaml:",inline"`
	}
	decoder := yaml.NewDecoder(strings.NewReader(strings.ReplaceAll(text, "$$", "$")))
	decoder.KnownFields(true)
	if err := decoder.Decode(&file); err != nil {
		return nil, err
	}
	for key := range file.Extensions {
		if !strings.HasPrefix(key, "x-") {
			return nil, fmt.Errorf("unknown key %s", key)
		}
	}
	for name, s := range file.Services {
		for _, volume := range s.Volumes {
			source, _, _ := strings.Cut(volume, ":")
			if _, declared := file.Volumes[source]; !declared && !strings.HasPrefix(source, "./") {
				return nil, fmt.Errorf("%s: the volume %s is not declared", name, source)
			}
		}
	}
	return file.Services, nil
}

// words is a list, or a string with quotes as in a shell.
type words []string

func (w *words) UnmarshalYAML(n *yaml.Node) error {
	if n.Kind != yaml.ScalarNode {
		return n.Decode((*[]string)(w))
	}
	// Like Compose, xargs obeys quotes and expands nothing.
	split := exec.Command("xargs", "--no-run-if-empty", "printf", `%s\0`)
	split.Stdin = strings.NewReader(n.Value)
	out, err := split.Output()
	parts := strings.Split(string(out), "\x00")
	*w = parts[:len(parts)-1]
	return err
}

// variables is a map, or a list of NAME=VALUE.
type variables map[string]string

func (v *variables) UnmarshalYAML(n *yaml.Node) error {
	if n.Kind != yaml.SequenceNode {
		return n.Decode((*map[string]string)(v))
	}
	*v = variables{}
	for _, item := range n.Content {
		name, value, ok := strings.Cut(item.Value, "=")
		if !ok {
			return fmt.Errorf("%s has no value", name)
		}
		(*v)[name] = value
	}
	return nil
}

// dependencies is a map of services to conditions, or a list of services.
type dependencies map[string]dependency

type dependency struct{ Condition string }

// UnmarshalYAML takes a function, because yaml.Node.Decode accepts unknown keys.
func (d *dependencies) UnmarshalYAML(decode func(any) error) error {
	var names []string
	if decode(&names) != nil {
		return decode((*map[string]dependency)(d))
	}
	*d = dependencies{}
	for _, name := range names {
		(*d)[name] = dependency{"service_started"}
	}
	return nil
}

func TestComposeReaderRefusesWhatItDoesNotKnow(t *testing.T) {
	for text, want := range map[string]string{
		`secrets: {}`:                                         "secrets",
		`volumes: {a: {driver: nfs}}`:                         "driver",
		`services: {a: {privileged: true}}`:                   "privileged",
		`{x-a: &a {init: true}, services: {a: {<<: *a}}}`:     "init",
		`services: {a: {healthcheck: {disable: true}}}`:       "disable",
		`services: {a: {depends_on: {b: {required: false}}}}`: "required",
		`services: {a: {volumes: ["b:/b"]}}`:                  "not declared",
		`services: {a: {command: $HOME}}`:                     "variables",
	} {
		if _, err := parseCompose(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", text, err, want)
		}
	}
}
