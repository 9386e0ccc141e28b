package local

import (
	"cmp"
	"net/http"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// Checks serves GET /v1/agent/checks.
func (a *API) Checks(w http.ResponseWriter, r *handler.Request) error {
	matches, err := r.Matcher[wire.HealthCheck]()
	if err != nil {
		return err
	}
	caller, err := r.Caller()
	if err != nil {
		return err
	}
	out, someHidden := map[string]*wire.HealthCheck{}, false
	for id, c := range a.Agent.Registry().Checks() {
		if !caller.MayReadCheck(c) {
			someHidden = true
			continue
		}
		ok, err := matches(c)
		if err != nil {
			return err
		}
		if ok {
			out[id] = c
		}
	}
	handler.MarkFiltered(w, someHidden, caller, acl.Node, acl.Service)
	encode := func(b []byte) []byte { return apijson.AppendMap(b, out, `{}`, apijson.AppendCheck) }
	return r.EncodeAndWrite(w, apijson.Object(len(out), encode))
}

// CheckRegister serves PUT /v1/agent/check/register.
func (a *API) CheckRegister(w http.ResponseWriter, r *handler.Request) error {
	raw, err := r.ReadObject(w)
	if err != nil {
		return err
	}
	def, err := checks.Parse(checkAsDefined(raw, a.Node))
	if err != nil {
		return handler.DecodeFailed(err)
	}
	id := cmp.Or(def.ID, def.Name)
	r.Audit.Object("check", id, "")
	def.Source = checks.SourceRemote
	def.Token = r.SentToken()
	err = a.register(r, func(c registrant) error { return c.authorizeCheck(def) }, func(reg *registry.Registry) error {
		return reg.RegisterCheck(def)
	})
	return a.confirmCheck(w, r, id, err)
}

// CheckDeregister serves PUT /v1/agent/check/deregister/ID.
func (a *API) CheckDeregister(w http.ResponseWriter, r *handler.Request) error {
	id := r.Name()
	err := a.register(r, func(c registrant) error { return c.requireCheckWrite(id) }, func(reg *registry.Registry) error {
		return reg.DeregisterCheck(id)
	})
	return a.confirmCheck(w, r, id, err)
}

// CheckTTL returns a handler that sets a TTL check to status.
func (a *API) CheckTTL(status string) handler.Func {
	return func(w http.ResponseWriter, r *handler.Request) error {
		return a.updateTTL(w, r, status, r.Params.Get("note"))
	}
}

// CheckUpdate serves PUT /v1/agent/check/update/ID.
func (a *API) CheckUpdate(w http.ResponseWriter, r *handler.Request) error {
	var body struct{ Status, Output string }
	if err := r.DecodeBody(w, &body); err != nil {
		return err
	}
	if !checks.ValidStatus(body.Status) {
		return handler.Errorf(http.StatusBadRequest, "Invalid check status: '%.100s'", body.Status)
	}
	return a.updateTTL(w, r, body.Status, body.Output)
}

func (a *API) updateTTL(w http.ResponseWriter, r *handler.Request, status, output string) error {
	c, err := a.registrant(r)
	if err != nil {
		return err
	}
	if err := c.requireCheckWrite(r.Name()); err != nil {
		return err
	}
	return a.confirmCheck(w, r, r.Name(), c.reg.UpdateTTL(r.Name(), status, output))
}
