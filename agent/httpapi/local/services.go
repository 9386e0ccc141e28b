package local

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"

	"github.com/hashicorp/consul/api"
	"github.com/mitchellh/hashstructure"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/reads"
	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// apiService returns a service of this agent in the format of the API, which the client module defines.
func (a *API) apiService(s *wire.NodeService) *api.AgentService {
	w := s.WeightsOrDefault()
	out := &api.AgentService{
		Kind: api.ServiceKind(s.Kind), ID: s.ID, Service: s.Service, Tags: handler.OrEmpty(s.Tags), Meta: s.Meta,
		Port: s.MainPort(), Address: s.Address, SocketPath: s.SocketPath,
		Weights: api.AgentWeights{Passing: w.Passing, Warning: w.Warning}, EnableTagOverride: s.EnableTagOverride,
		CreateIndex: s.CreateIndex, ModifyIndex: s.ModifyIndex, Datacenter: a.Datacenter, Locality: (*api.Locality)(s.Locality),
	}
	if out.Meta == nil {
		out.Meta = map[string]string{}
	}
	if len(s.TaggedAddresses) > 0 {
		out.TaggedAddresses = map[string]api.ServiceAddress{}
		for tag, address := range s.TaggedAddresses {
			out.TaggedAddresses[tag] = api.ServiceAddress(address)
		}
	}
	if !s.MeshSettings.IsEmpty() {
		_ = json.Unmarshal(apijson.AppendJSON(nil, s.MeshSettings), out) // the fields have the same names and types
	}
	return out
}

// setContentHash sets ContentHash to the same value as a Consul agent would. So a client that waits
// for a change can move between the two kinds of agents and does not see a change that
// never happened. The struct tags of api.AgentService define which fields are part of the hash.
func setContentHash(s *api.AgentService) error {
	hashed := *s
	hashed.CreateIndex, hashed.ModifyIndex, hashed.ContentHash = 0, 0, ""
	sum, err := hashstructure.Hash(hashed, nil)
	s.ContentHash = strconv.FormatUint(sum, 16)
	return err
}

// Services serves GET /v1/agent/services.
func (a *API) Services(w http.ResponseWriter, r *handler.Request) error {
	matches, err := r.Matcher[api.AgentService]()
	if err != nil {
		return err
	}
	c, err := r.Caller()
	if err != nil {
		return err
	}
	out, someHidden := map[string]*api.AgentService{}, false
	for id, s := range a.Agent.Registry().Services() {
		if !c.May(acl.Service, s.Service, acl.Read) {
			someHidden = true
			continue
		}
		service := a.apiService(s)
		ok, err := matches(service)
		if err != nil {
			return err
		}
		if ok {
			out[id] = service
		}
	}
	handler.MarkFiltered(w, someHidden, c, acl.Service)
	encode := func(b []byte) []byte { return apijson.AppendMap(b, out, `{}`, appendService) }
	return r.EncodeAndWrite(w, apijson.Object(len(out), encode))
}

// Service answers as soon as the service's hash differs from the one in the request,
// or when the wait is over.
func (a *API) Service(w http.ResponseWriter, r *handler.Request) error {
	id := r.Name()
	wait, err := r.WaitTime()
	if err != nil {
		return err
	}
	clientHash := r.Params.Get("hash")
	ctx, cancel := context.WithTimeout(r.Context(), reads.WithJitter(wait))
	defer cancel()
	for {
		c, err := a.registrant(r) // the token may have lost rights during the wait
		if err != nil {
			return err
		}
		changed := c.reg.Changed(id) // before the lookup, so that no change is missed
		s, err := c.service(id, acl.Read)
		if err != nil {
			return err
		}
		if s == nil {
			return handler.Errorf(http.StatusNotFound, "unknown service ID: %.200s", id)
		}
		service := a.apiService(s)
		if err := setContentHash(service); err != nil {
			return err
		}
		if clientHash != "" && clientHash == service.ContentHash {
			select {
			case <-changed:
				continue
			case <-ctx.Done():
			}
		}
		w.Header().Set("X-Consul-ContentHash", service.ContentHash)
		return r.WriteJSON(w, service)
	}
}

// confirmService answers a request that has changed a service, as soon as the catalog has the change. err is the result of the change.
func (a *API) confirmService(w http.ResponseWriter, r *handler.Request, id string, err error) error {
	if tookEffect(err) {
		a.Agent.Registry().AwaitService(r.Context(), id)
	}
	return writeRegistryResult(w, err)
}

// confirmCheck is like confirmService, for a check.
func (a *API) confirmCheck(w http.ResponseWriter, r *handler.Request, id string, err error) error {
	if tookEffect(err) {
		a.Agent.Registry().AwaitCheck(r.Context(), id)
	}
	return writeRegistryResult(w, err)
}

func tookEffect(err error) bool { return err == nil || errors.Is(err, registry.ErrNotSaved) }

// writeRegistryResult answers a request that has changed the registry, or returns err with its HTTP status.
func writeRegistryResult(w http.ResponseWriter, err error) error {
	switch {
	case errors.Is(err, registry.ErrNotSaved):
		w.Header().Set(wire.NotSavedHeader, "true")
		handler.WriteText(w, http.StatusOK, err.Error())
		return nil
	case errors.Is(err, registry.ErrInvalid):
		return handler.Errorf(http.StatusBadRequest, "%s", err)
	case errors.Is(err, registry.ErrUnknownService), errors.Is(err, registry.ErrUnknownCheck):
		return handler.Errorf(http.StatusNotFound, "%s", err.Error())
	}
	return handler.WriteEmpty(w, err)
}

// ServiceRegister serves PUT /v1/agent/service/register.
func (a *API) ServiceRegister(w http.ResponseWriter, r *handler.Request) error {
	raw, err := r.ReadObject(w)
	if err != nil {
		return err
	}
	svc, err := registry.ParseServiceRequest(serviceAsDefined(raw))
	if err != nil {
		return handler.DecodeFailed(err)
	}
	if svc.PortsDisagree() {
		return handler.Errorf(http.StatusBadRequest, "Invalid service: specify either Port or Ports")
	}
	id := cmp.Or(svc.ID, svc.Service)
	r.Audit.Object("service", id, "")
	svc.Source = checks.SourceRemote
	// The agent needs the request's token later, to register the service with the servers. As in Consul, tokens in the body are
	// ignored, also those of the checks.
	svc.Token = r.SentToken()
	for _, d := range svc.Checks {
		d.Token = ""
	}
	err = a.register(r, func(c registrant) error { return c.authorizeService(svc) }, func(reg *registry.Registry) error {
		return reg.RegisterService(svc, r.Params.Flag("replace-existing-checks"))
	})
	return a.confirmService(w, r, id, err)
}

// ServiceDeregister serves PUT /v1/agent/service/deregister/ID.
func (a *API) ServiceDeregister(w http.ResponseWriter, r *handler.Request) error {
	id := r.Name()
	err := a.register(r, func(c registrant) error { return c.requireServiceWrite(id) }, func(reg *registry.Registry) error {
		return reg.DeregisterService(id)
	})
	return a.confirmService(w, r, id, err)
}

// enableParam returns ?enable of a maintenance request.
func enableParam(r *handler.Request) (bool, error) {
	v := r.Params.Get("enable")
	if v == "" {
		return false, handler.Errorf(http.StatusBadRequest, "Missing value for enable")
	}
	on, err := strconv.ParseBool(v)
	if err != nil {
		return false, handler.Errorf(http.StatusBadRequest, "Invalid value for enable: %.100q", v)
	}
	return on, nil
}

// ServiceMaintenance serves PUT /v1/agent/service/maintenance/ID.
func (a *API) ServiceMaintenance(w http.ResponseWriter, r *handler.Request) error {
	id := r.Name()
	on, err := enableParam(r)
	if err != nil {
		return err
	}
	err = a.register(r, func(c registrant) error { return c.requireServiceWrite(id) }, func(reg *registry.Registry) error {
		return reg.ServiceMaintenance(id, on, r.Params.Get("reason"), r.SentToken())
	})
	return a.confirmService(w, r, id, err)
}

// Maintenance serves PUT /v1/agent/maintenance.
func (a *API) Maintenance(w http.ResponseWriter, r *handler.Request) error {
	on, err := enableParam(r)
	if err != nil {
		return err
	}
	return a.confirmCheck(w, r, wire.NodeMaint, a.Agent.Registry().NodeMaintenance(on, r.Params.Get("reason"), r.SentToken()))
}
