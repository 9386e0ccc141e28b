package data

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/command/cli"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// This file has two helpers of the commands for services: a hint for a user who gives a name in place of a file, and the
// conversion of a service definition to the body of a registration request.

// nameHint returns a line that suggests another command, if err says that a file does not
// exist and its name looks like the name of a service. format takes the program and that
// name.
func nameHint(err error, args []string, format string) string {
	if len(args) != 1 || !errors.Is(err, fs.ErrNotExist) || strings.ContainsAny(args[0], "./\\ ") {
		return ""
	}
	name := args[0][strings.LastIndexByte(args[0], '=')+1:] // "web" if the argument is name=web, a flag without its dash
	return "\n" + fmt.Sprintf(format, cli.Program, shell.Word(name))
}

// registration is a service in the form of PUT /v1/agent/service/register.
type registration struct {
	Kind              string `json:",omitempty"`
	ID                string `json:",omitempty"`
	Name              string
	Tags              []string                       `json:",omitempty"`
	Address           string                         `json:",omitempty"`
	TaggedAddresses   map[string]wire.ServiceAddress `json:",omitempty"`
	Port              int                            `json:",omitempty"`
	SocketPath        string                         `json:",omitempty"`
	Meta              map[string]string              `json:",omitempty"`
	Weights           *wire.Weights                  `json:",omitempty"`
	EnableTagOverride bool                           `json:",omitempty"`
	Locality          *wire.Locality                 `json:",omitempty"`
	Token             string                         `json:",omitempty"` // a secret
	Checks            []map[string]any               `json:",omitempty"`
	wire.MeshSettings
}

func registrationOf(s *registry.Service) *registration {
	r := &registration{
		Kind: s.Kind, ID: s.ID, Name: s.Service, Tags: s.Tags, Address: s.Address, TaggedAddresses: s.TaggedAddresses,
		Port: s.Port, SocketPath: s.SocketPath, Meta: s.Meta, Weights: s.Weights, EnableTagOverride: s.EnableTagOverride,
		Locality: s.Locality, Token: s.Token, MeshSettings: s.MeshSettings,
	}
	for _, d := range s.Checks {
		r.Checks = append(r.Checks, checkRegistration(d))
	}
	return r
}

// checkRegistration converts a check for the registration API, which uses the keys of a stored check, but takes durations as strings.
func checkRegistration(d *checks.Definition) map[string]any {
	check := d.Stored()
	check["Token"] = d.Token // a secret
	for key, value := range check {
		if key == "ServiceID" || value == "" {
			delete(check, key)
		} else if duration, ok := value.(time.Duration); ok {
			check[key] = duration.String()
		}
	}
	return check
}
