package local

import (
	"encoding/json/jsontext"
	"slices"
	"strconv"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/go-metrics"

	"lictor/internal/apijson"
)

// This file encodes the long answers of this package without reflection. The output is the same as that of encoding/json.

// appendService appends a result of apiService.
func appendService(b []byte, s *api.AgentService) []byte {
	hasRareFields := s.Kind != "" || s.SocketPath != "" || s.Ports != nil || s.Proxy != nil || s.Connect != nil || s.AI != nil ||
		s.Locality != nil || s.CreateIndex != 0 || s.ModifyIndex != 0
	if hasRareFields {
		return apijson.AppendJSON(b, s)
	}
	b = apijson.AppendField(b, `{"ID":`, s.ID)
	b = apijson.AppendField(b, `,"Service":`, s.Service)
	b = apijson.AppendStrings(append(b, `,"Tags":`...), s.Tags)
	b = appendStringMap(b, `,"Meta":`, s.Meta)
	b = apijson.AppendInt(b, `,"Port":`, s.Port)
	b = apijson.AppendField(b, `,"Address":`, s.Address)
	if len(s.TaggedAddresses) > 0 {
		b = apijson.AppendMap(append(b, `,"TaggedAddresses":`...), s.TaggedAddresses, `null`, appendServiceAddress)
	}
	b = apijson.AppendInt(b, `,"Weights":{"Passing":`, s.Weights.Passing)
	b = apijson.AppendInt(b, `,"Warning":`, s.Weights.Warning)
	b = strconv.AppendBool(append(b, `},"EnableTagOverride":`...), s.EnableTagOverride)
	if s.Datacenter != "" {
		b = apijson.AppendField(b, `,"Datacenter":`, s.Datacenter)
	}
	return append(b, '}')
}

func appendServiceAddress(b []byte, a api.ServiceAddress) []byte {
	b = apijson.AppendField(b, `{"Address":`, a.Address)
	return append(apijson.AppendInt(b, `,"Port":`, a.Port), '}')
}

// appendSummary appends a summary of the agent's metrics, which has no precision gauges and no points.
func appendSummary(b []byte, s metrics.MetricsSummary) []byte {
	const usualGauge, usualSampled = 96, 192 // bytes
	b = slices.Grow(b, usualGauge*len(s.Gauges)+usualSampled*(len(s.Counters)+len(s.Samples)))
	b = apijson.AppendField(b, `{"Timestamp":`, s.Timestamp)
	b = apijson.AppendList(append(b, `,"Gauges":`...), s.Gauges, appendGauge)
	b = apijson.AppendList(append(b, `,"PrecisionGauges":[],"Points":[],"Counters":`...), s.Counters, appendSampled)
	b = apijson.AppendList(append(b, `,"Samples":`...), s.Samples, appendSampled)
	return append(b, '}')
}

func appendGauge(b []byte, g metrics.GaugeValue) []byte {
	b = apijson.AppendField(b, `{"Name":`, g.Name)
	b = jsontext.AppendFloat(append(b, `,"Value":`...), float64(g.Value), 32)
	return append(appendStringMap(b, `,"Labels":`, g.DisplayLabels), '}')
}

func appendSampled(b []byte, s metrics.SampledValue) []byte {
	b = apijson.AppendField(b, `{"Name":`, s.Name)
	b = apijson.AppendInt(b, `,"Count":`, s.Count)
	b = appendFloat(b, `,"Rate":`, s.Rate)
	b = appendFloat(b, `,"Sum":`, s.Sum)
	b = appendFloat(b, `,"Min":`, s.Min)
	b = appendFloat(b, `,"Max":`, s.Max)
	b = appendFloat(b, `,"Mean":`, s.Mean)
	b = appendFloat(b, `,"Stddev":`, s.Stddev)
	return append(appendStringMap(b, `,"Labels":`, s.DisplayLabels), '}')
}

func appendFloat(b []byte, name string, v float64) []byte {
	return jsontext.AppendFloat(append(b, name...), v, 64)
}

func appendStringMap(b []byte, name string, m map[string]string) []byte {
	return apijson.AppendMap(append(b, name...), m, `null`, apijson.AppendString)
}
