// Package releases says which release of Consul each stored field needs, if Consul 1.7 does not have it. A release of Consul does not store the
// fields that it does not know. That matters while such a server runs, or while the cluster may roll back to such a release.
package releases

import (
	"reflect"

	"lictor/rpc/wire"
)

// NewerFeature is something in a request that Consul 1.7 does not have.
type NewerFeature struct {
	Name string
	// Since is the first release of Consul that has the feature. If older lines got it in a patch, it is the oldest of those releases.
	Since string
	// Ignorable means that a request with the feature is no error for Consul before Since: either its HTTP API skips the field, or the
	// value is empty.
	Ignorable bool
}

// firstRelease is a row of newerFields.
type firstRelease struct {
	since     string
	ignorable bool
}

func refusedBefore(release string) firstRelease { return firstRelease{release, false} }
func ignoredBefore(release string) firstRelease { return firstRelease{release, true} }

// newerFields has the features by the struct that they belong to. A key is the name of a field, or that name and one of its values.
var newerFields = map[reflect.Type]map[string]firstRelease{
	reflect.TypeFor[wire.RegisterRequest](): {"Locality": refusedBefore("1.16")},
	reflect.TypeFor[wire.Node]():            {"Locality": refusedBefore("1.16")},
	reflect.TypeFor[wire.NodeService]():     {"SocketPath": refusedBefore("1.10"), "Locality": refusedBefore("1.16")},
	reflect.TypeFor[wire.MeshSettings]():    {"Ports": refusedBefore("1.22"), "AI": refusedBefore("2.1")},
	reflect.TypeFor[wire.ProxySettings](): {
		"LocalServiceSocketPath": ignoredBefore("1.10"), "Mode": ignoredBefore("1.10"), "TransparentProxy": ignoredBefore("1.10"),
		"EnvoyExtensions": ignoredBefore("1.15"), "AccessLogs": ignoredBefore("1.15"), "MutualTLSMode": ignoredBefore("1.16"),
		"LocalServicePorts": ignoredBefore("2.0"),
	},
	reflect.TypeFor[wire.EnvoyExtension](): {"ConsulVersion": ignoredBefore("1.16"), "EnvoyVersion": ignoredBefore("1.16")},
	reflect.TypeFor[wire.ProxyUpstream](): {
		"LocalBindSocketPath": ignoredBefore("1.10"), "LocalBindSocketMode": ignoredBefore("1.10"),
		"DestinationPartition": ignoredBefore("1.11"), "DestinationPeer": ignoredBefore("1.13"), "DestinationPort": ignoredBefore("2.0"),
	},
	reflect.TypeFor[wire.HealthCheck](): {
		"Interval": refusedBefore("1.10"), "Timeout": refusedBefore("1.10"), "ExposedPort": refusedBefore("1.9"),
		"Type session": refusedBefore("1.21"), // Consul before 1.21 creates no session that depends on such a check while it is critical
	},
	reflect.TypeFor[wire.HealthCheckDefinition](): {
		"TLSServerName": ignoredBefore("1.9"), "DisableRedirects": ignoredBefore("1.9.17"), "H2PING": ignoredBefore("1.10"),
		"H2PingUseTLS": ignoredBefore("1.11"), "UDP": ignoredBefore("1.13"), "OSService": ignoredBefore("1.14"),
		"TCPUseTLS": ignoredBefore("1.14.10"), "SessionName": ignoredBefore("1.21"),
	},
	reflect.TypeFor[wire.TxnKVOp]():       {"Verb get-or-empty": refusedBefore("1.14")},
	reflect.TypeFor[wire.QueryFailover](): {"Targets": refusedBefore("1.13")},

	reflect.TypeFor[wire.ACLToken]():      {"Name": refusedBefore("2.1")},
	reflect.TypeFor[wire.ACLIdentities](): {"NodeIdentities": refusedBefore("1.8.1"), "TemplatedPolicies": refusedBefore("1.17")},
	reflect.TypeFor[wire.ACLAuthMethod](): {
		"Type jwt": refusedBefore("1.8"), "Type oidc": refusedBefore("1.8"), "DisplayName": refusedBefore("1.8"),
		"MaxTokenTTL": refusedBefore("1.8"), "TokenNameFormat": refusedBefore("2.1"),
		"TokenLocality global": refusedBefore("1.8"), "TokenLocality local": ignoredBefore("1.8"), // Consul before 1.8 makes only local tokens
	},
	reflect.TypeFor[wire.ACLBindingRule](): {
		"BindType node": refusedBefore("1.8.1"), "BindType policy": refusedBefore("1.17"), "BindType templated-policy": refusedBefore("1.17"),
		"BindVars": refusedBefore("1.17"),
	},
}

// NewerFeatures returns what an object uses that Consul 1.7 would refuse.
func NewerFeatures(object any) (list []NewerFeature) {
	WithoutFeatures(object, func(f NewerFeature) bool {
		if !f.Ignorable {
			list = append(list, f)
		}
		return false
	})
	return list
}

// WithoutFeatures calls drop for each newer feature in an object, at any depth. It returns a copy without those for which drop has
// returned true.
func WithoutFeatures(object any, drop func(NewerFeature) bool) any {
	copied := reflect.New(reflect.TypeOf(object)).Elem()
	copied.Set(reflect.ValueOf(object))
	dropFeatures(copied, drop)
	return copied.Interface()
}

// dropFeatures changes v itself. It replaces the structs to which v points by copies before it changes them.
func dropFeatures(v reflect.Value, drop func(NewerFeature) bool) {
	if !v.CanSet() || v.IsZero() {
		return
	}
	switch v.Kind() {
	case reflect.Pointer:
		copied := reflect.New(v.Type().Elem())
		copied.Elem().Set(v.Elem())
		v.Set(copied)
		dropFeatures(v.Elem(), drop)
	case reflect.Slice:
		if kind := v.Type().Elem().Kind(); kind != reflect.Pointer && kind != reflect.Struct {
			return
		}
		v.Set(reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v))
		for i := range v.Len() {
			dropFeatures(v.Index(i), drop)
		}
	case reflect.Struct:
		rows := newerFields[v.Type()]
		for field, value := range v.Fields() {
			if f, isNewer := featureOf(rows, field.Name, value); isNewer && drop(f) {
				value.SetZero()
			}
			dropFeatures(value, drop)
		}
	}
}

// featureOf returns the feature that a field with this value uses, if rows has one.
func featureOf(rows map[string]firstRelease, name string, value reflect.Value) (f NewerFeature, found bool) {
	if rows == nil || value.IsZero() {
		return f, false
	}
	row, found := rows[name]
	if !found && value.Kind() == reflect.String {
		name += " " + value.String()
		row, found = rows[name]
	}
	return NewerFeature{name, row.since, row.ignorable || isEmpty(value)}, found
}

// isEmpty reports whether v has nothing but zero values.
func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Pointer:
		return v.IsNil() || v.Elem().IsZero()
	case reflect.Slice:
		for _, element := range v.Seq2() {
			if !element.IsZero() {
				return false
			}
		}
		return true
	}
	return v.IsZero()
}
