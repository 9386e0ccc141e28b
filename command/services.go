package command

import (
	"flag"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/posener/complete"

	"lictor/agent/config"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

var servicesRegisterCommand = &command{
	name:     "services register",
	args:     "[FILE...]",
	synopsis: "Register services with an agent",
	about: "Registers services with the agent: all services in definition files, written in HCL or JSON as in the agent's configuration, or one service that you describe with flags. " +
		"The agent keeps them until you deregister them, even if it restarts.",
	example:      "services register web.hcl\nservices register -name=web -port=8080 -tag=v1",
	reaches:      theServers,
	positional:   complete.PredictFiles("*"),
	changesAgent: true,
	takes:        anyNumber,
	define: func(fs *flag.FlagSet) action {
		o := &servicesRegisterOptions{}
		fs.StringVar(&o.svc.ID, "id", "", "`id` of the service. The default is its name.")
		fs.StringVar(&o.svc.Service, "name", "", "`name` of the service.")
		fs.StringVar(&o.svc.Address, "address", "", "`address` of the service. The default is the node's.")
		fs.IntVar(&o.svc.Port, "port", 0, "`port` of the service.")
		fs.StringVar(&o.svc.SocketPath, "socket", "", "`path` of the service's unix socket, instead of an address and a port.")
		fs.Var((*list)(&o.svc.Tags), "tag", "A `tag` of the service. May be given several times.")
		fs.Var((*pairs)(&o.svc.Meta), "meta", "Metadata of the service, as `key=value`. May be given several times.")
		fs.Var(&o.tagged, "tagged-address", "An additional address, as `name=address:port`, for example wan=203.0.113.7:80. May be given several times.")
		fs.StringVar(&o.svc.Kind, "kind", "", "`kind` of the service, if it is part of a service mesh.")
		return o.run
	},
}

type servicesRegisterOptions struct {
	svc    registry.Service
	tagged pairs
}

// definitionFlags are the flags that describe a service.
var definitionFlags = []string{"id", "name", "address", "port", "socket", "tag", "meta", "tagged-address", "kind"}

func (o *servicesRegisterOptions) run(in *invocation) int {
	described := slices.ContainsFunc(definitionFlags, in.given)
	var services []*registry.Service
	switch {
	case len(in.args) == 0 && !described:
		return in.misuse("Service registration requires at least one argument or flags.")
	case len(in.args) > 0 && described:
		return in.misuse("Service registration takes files or flags that describe one service, not both.")
	case described:
		if err := o.parseTagged(); err != nil {
			return in.fail("%s", err)
		}
		if err := o.svc.Validate(); err != nil {
			return in.fail("Error registering service %q: %s", o.svc.Service, err)
		}
		services = []*registry.Service{&o.svc}
	default:
		read, warnings, err := config.ServiceFiles(in.args)
		if err != nil {
			return in.fail("Error reading service definitions: %s%s", err, nameHint(err, in.args, "To register a service without a file: %s services register -name=%s -port=8080"))
		}
		for _, warning := range warnings {
			in.ui.Warn(warning)
		}
		services = read
	}
	for _, s := range services {
		if _, err := in.api().Raw().Write("/v1/agent/service/register", registrationOf(s), nil, nil); err != nil {
			return in.fail("Error registering service %q: %s", s.Service, err)
		}
		in.ui.Output("Registered service: " + s.Service)
		for _, key := range s.Ignored {
			in.ui.Warn(fmt.Sprintf("The key %q of service %q has no effect.", key, s.Service))
		}
	}
	return 0
}

func (o *servicesRegisterOptions) parseTagged() error {
	for name, text := range o.tagged {
		host, port, err := net.SplitHostPort(text)
		if err != nil {
			return fmt.Errorf("-tagged-address %s: %q is not address:port", name, text)
		}
		n, err := strconv.ParseUint(port, 10, 16)
		if err != nil {
			return fmt.Errorf("-tagged-address %s: %q is not a port", name, port)
		}
		if o.svc.TaggedAddresses == nil {
			o.svc.TaggedAddresses = map[string]wire.ServiceAddress{}
		}
		o.svc.TaggedAddresses[name] = wire.ServiceAddress{Address: host, Port: int(n)}
	}
	return nil
}

var servicesDeregisterCommand = &command{
	name:         "services deregister",
	args:         "[FILE...]",
	synopsis:     "Remove services from an agent",
	about:        "Removes services from the agent: one service by its id, or all services in definition files. A service in the agent's configuration files is registered again when the agent restarts.",
	example:      "services deregister -id=web\nservices deregister web.hcl",
	reaches:      theServers,
	positional:   complete.PredictFiles("*"),
	changesAgent: true,
	names:        nameSources{"-id": localServiceIDs},
	takes:        anyNumber,
	define: func(fs *flag.FlagSet) action {
		id := fs.String("id", "", "`id` of the service.")
		return func(in *invocation) int {
			ids := []string{*id}
			switch {
			case len(in.args) == 0 && *id == "":
				return in.misuse("Service deregistration requires at least one argument or -id.")
			case len(in.args) > 0 && *id != "":
				return in.misuse("Service deregistration takes files or -id, not both.")
			case *id == "":
				var err error
				if ids, err = config.ServiceIDs(in.args); err != nil {
					return in.fail("Error reading service definitions: %s%s", err, nameHint(err, in.args, "To remove a service by its id: %s services deregister -id=%s"))
				}
			}
			for _, id := range ids {
				if err := in.api().Agent().ServiceDeregister(id); err != nil {
					return in.fail("Error deregistering service %q: %s", id, err)
				}
				in.ui.Output("Deregistered service: " + id)
			}
			return 0
		}
	},
}
