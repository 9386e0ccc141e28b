package subscribe

import (
	"encoding/json"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"lictor/rpc/wire"
)

// The functions in this file give each field its number on the wire. Each function both encodes and decodes: see the type fields.
// Some of Consul's fields that only the service mesh uses are left out. They are not sent, and are skipped if they arrive.

func requestFields(f *fields, r *Request) {
	integer(f, 1, &r.Topic)
	if !f.encoding() { // clients of older Consul releases send Key and Peer at the top level, not in field 10
		f.text(2, &r.Key)
		f.text(8, &r.Peer)
	}
	f.text(3, &r.Token)
	integer(f, 4, &r.Index)
	f.text(5, &r.Datacenter)
	message(f, 10, r, func(f *fields, r *Request) {
		f.text(1, &r.Key)
		f.text(4, &r.Peer)
	})
}

func eventFields(f *fields, e *Event) {
	integer(f, 1, &e.Index)
	f.flag(2, &e.EndOfSnapshot)
	f.flag(3, &e.NewSnapshotToFollow)
	if !f.encoding() || len(e.Batch) > 0 {
		message(f, 4, e, func(f *fields, e *Event) { messages(f, 1, &e.Batch, batchedFields) })
	}
	optional(f, 10, &e.Health, changeFields)
	integer(f, rightsNumber, &e.Rights)
	integer(f, restoredNumber, &e.RestoredAt)
}

// batchedFields are the fields of an event in a batch. They do not include another batch,
// so that a message cannot make the decoder recurse without limit.
func batchedFields(f *fields, e *Event) {
	integer(f, 1, &e.Index)
	optional(f, 10, &e.Health, changeFields)
}

func changeFields(f *fields, c *InstanceChange) {
	f.flag(1, &c.Gone)
	message(f, 2, &c.Instance, func(f *fields, i *wire.CheckServiceNode) {
		optional(f, 1, &i.Node, nodeFields)
		optional(f, 2, &i.Service, serviceFields)
		pointers(f, 3, &i.Checks, checkFields)
	})
}

func nodeFields(f *fields, n *wire.Node) {
	f.text(1, &n.ID)
	f.text(2, &n.Node)
	f.text(3, &n.Address)
	f.text(4, &n.Datacenter)
	dictionary(f, 5, &n.TaggedAddresses, (*fields).text)
	dictionary(f, 6, &n.Meta, (*fields).text)
	message(f, 7, &n.RaftIndex, indexFields)
	f.text(8, &n.Partition)
	f.text(9, &n.PeerName)
	optional(f, 10, &n.Locality, localityFields)
}

func serviceFields(f *fields, s *wire.NodeService) {
	f.text(1, &s.Kind)
	f.text(2, &s.ID)
	f.text(3, &s.Service)
	f.texts(4, &s.Tags)
	f.text(5, &s.Address)
	dictionary(f, 6, &s.Meta, (*fields).text)
	if f.encoding() {
		// Agents of Consul do not read meshField, which has the list Ports. So the default port of that list is sent as Port.
		integer(f, 7, new(s.MainPort()))
	} else {
		integer(f, 7, &s.Port)
	}
	optional(f, 8, &s.Weights, func(f *fields, w *wire.Weights) {
		integer(f, 1, &w.Passing)
		integer(f, 2, &w.Warning)
	})
	f.flag(9, &s.EnableTagOverride)
	optional(f, 11, &s.Proxy, func(f *fields, p *wire.ProxySettings) {
		f.text(1, &p.DestinationServiceName)
		f.text(2, &p.DestinationServiceID)
		f.text(3, &p.LocalServiceAddress)
		integer(f, 4, &p.LocalServicePort)
		f.text(9, &p.Mode)
		f.text(11, &p.LocalServiceSocketPath)
	})
	optional(f, 12, &s.Connect, func(f *fields, c *wire.ConnectSettings) { f.flag(1, &c.Native) })
	message(f, 14, &s.RaftIndex, indexFields)
	dictionary(f, 15, &s.TaggedAddresses, func(f *fields, n protowire.Number, a *wire.ServiceAddress) {
		message(f, n, a, func(f *fields, a *wire.ServiceAddress) {
			f.text(1, &a.Address)
			integer(f, 2, &a.Port)
		})
	})
	f.text(17, &s.SocketPath)
	f.text(18, &s.PeerName)
	optional(f, 19, &s.Locality, localityFields)
	meshField(f, &s.MeshSettings)
}

// Numbers of the fields that only Lictor's agents send each other. Other programs skip them.
const (
	meshNumber     = 1000 // all mesh settings of a service, as JSON
	sinceNumber    = 1001 // wire.HealthCheck.Since
	rightsNumber   = 1002 // Event.Rights
	restoredNumber = 1003 // Event.RestoredAt
)

// meshField encodes or decodes the field with all mesh settings of a service, as JSON.
func meshField(f *fields, m *wire.MeshSettings) {
	var text string
	if !f.encoding() {
		f.text(meshNumber, &text)
		if text != "" && f.charge(jsonMemory(text)) {
			*m = wire.MeshSettings{}
			f.err = json.Unmarshal([]byte(text), m)
		}
		return
	}
	if m.IsEmpty() {
		return
	}
	if b, err := json.Marshal(m); err == nil { // it cannot fail: the settings were registered as JSON
		text = string(b)
		f.text(meshNumber, &text)
	}
}

// jsonMemory estimates the memory that JSON takes after it is decoded into maps and
// slices. It can be a hundred times the length of the text.
func jsonMemory(text string) int {
	return 320*strings.Count(text, "{") + 128*strings.Count(text, "[") + 48*strings.Count(text, ",")
}

func checkFields(f *fields, c *wire.HealthCheck) {
	f.text(1, &c.Node)
	f.text(2, &c.CheckID)
	f.text(3, &c.Name)
	f.text(4, &c.Status)
	f.text(5, &c.Notes)
	f.text(6, &c.Output)
	f.text(7, &c.ServiceID)
	f.text(8, &c.ServiceName)
	f.texts(9, &c.ServiceTags)
	message(f, 10, &c.Definition, definitionFields)
	message(f, 11, &c.RaftIndex, indexFields)
	f.text(12, &c.Type)
	integer(f, 14, &c.ExposedPort)
	f.text(15, &c.Interval)
	f.text(16, &c.Timeout)
	f.text(17, &c.PeerName)
	f.text(sinceNumber, &c.Since)
}

func definitionFields(f *fields, d *wire.HealthCheckDefinition) {
	f.text(1, &d.HTTP)
	f.flag(2, &d.TLSSkipVerify)
	dictionary(f, 3, &d.Header, func(f *fields, n protowire.Number, values *[]string) {
		message(f, n, values, func(f *fields, values *[]string) { f.texts(1, values) })
	})
	f.text(4, &d.Method)
	f.text(5, &d.TCP)
	f.duration(6, &d.Interval)
	f.duration(7, &d.Timeout)
	f.duration(8, &d.DeregisterCriticalServiceAfter)
	integer(f, 9, &d.OutputMaxSize)
	f.texts(10, &d.ScriptArgs)
	f.text(11, &d.DockerContainerID)
	f.text(12, &d.Shell)
	f.text(13, &d.GRPC)
	f.flag(14, &d.GRPCUseTLS)
	f.text(15, &d.AliasNode)
	f.text(16, &d.AliasService)
	f.duration(17, &d.TTL)
	f.text(18, &d.Body)
	f.text(19, &d.TLSServerName)
	f.text(20, &d.H2PING)
	f.flag(21, &d.H2PingUseTLS)
	f.flag(22, &d.DisableRedirects)
	f.text(23, &d.UDP)
	f.text(24, &d.OSService)
	f.flag(25, &d.TCPUseTLS)
	f.text(26, &d.SessionName)
}

func indexFields(f *fields, i *wire.RaftIndex) {
	integer(f, 1, &i.CreateIndex)
	integer(f, 2, &i.ModifyIndex)
}

func localityFields(f *fields, l *wire.Locality) {
	f.text(1, &l.Region)
	f.text(2, &l.Zone)
}
