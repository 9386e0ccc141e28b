package ui

import (
	"image"
	"math"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/serf/coordinate"
)

// This file draws the map of round-trip times.

// distances is the map.
type distances struct {
	Points []point
	Across time.Duration // round-trip time from side to side
}

type point struct {
	Name   string
	X, Y   int
	Server bool
	Label  *image.Point // where its name begins, on the base line; nil if there is no room
}

// Radius returns the size of the point.
func (p point) Radius() int {
	if p.Server {
		return 9
	}
	return 6
}

// Sizes on the map. They agree with cluster.html and page.css, whose font for labels has letters of one width.
const (
	mapWidth, mapHeight     = 560, 360
	mapEdge                 = 40 // between a point and the edge
	letterWidth, lineHeight = 10, 20
	descent                 = 5 // of a line, below its base line
)

const (
	maxPoints = 1000
	maxLabels = 25 // on a map with more points, only servers have one
)

// drawDistances returns the map, or nil if there is too little to draw. Coordinates may be turned off.
func (v *visit) drawDistances(servers map[string]bool) *distances {
	var coords []struct {
		Node  string
		Coord *coordinate.Coordinate
	}
	if err := v.get("/v1/coordinate/nodes", nil, &coords); err != nil || len(coords) < 3 {
		return nil
	}
	d := &distances{}
	var places []*coordinate.Coordinate
	for _, ofServers := range []bool{false, true} { // servers are drawn last, on top
		for _, c := range coords {
			if servers[c.Node] == ofServers && c.Coord != nil && len(c.Coord.Vec) > 1 && (ofServers || len(places) < maxPoints) {
				d.Points, places = append(d.Points, point{Name: c.Node, Server: ofServers}), append(places, c.Coord)
			}
		}
	}
	flat, width := flatten(places)
	for i, xy := range flat {
		d.Points[i].X, d.Points[i].Y = xy[0], xy[1]
	}
	d.Across = time.Duration(width * float64(time.Second)).Round(10 * time.Microsecond)
	label(d.Points)
	return d
}

// label gives points a place for their names, the last point first. A name lies inside the map, and neither on another
// name nor on a point that may have one. A name for which there is no such place is left out.
func label(points []point) {
	var wanted []*point
	var taken []image.Rectangle
	for i := range slices.Backward(points) {
		if p := &points[i]; p.Server || len(points) <= maxLabels {
			wanted, taken = append(wanted, p), append(taken, image.Rect(p.X, p.Y, p.X, p.Y).Inset(-p.Radius()))
		}
	}
	const gap = 11 // from the middle of a point
	for _, p := range wanted {
		w, h := letterWidth*utf8.RuneCountInString(p.Name), lineHeight
		for _, corner := range []image.Point{
			{-w / 2, -gap - h}, {-w / 2, gap}, {gap, -h / 2}, {-gap - w, -h / 2}, // above, below, right, left
			{0, -gap - h}, {-w, -gap - h}, {0, gap}, {-w, gap},
		} {
			box := image.Rect(0, 0, w, h).Add(corner).Add(image.Pt(p.X, p.Y))
			if box.In(image.Rect(0, 0, mapWidth, mapHeight)) && !slices.ContainsFunc(taken, box.Overlaps) {
				p.Label, taken = &image.Point{box.Min.X, box.Max.Y - descent}, append(taken, box)
				break
			}
		}
	}
}

// flatten draws coordinates on the map, so that the distances change as little as possible: it turns the cloud of points
// until its two longest directions lie on the map. width is the round-trip time from one side to the other, in seconds.
func flatten(list []*coordinate.Coordinate) (out [][2]int, width float64) {
	if len(list) == 0 {
		return nil, 0
	}
	mean := make([]float64, len(list[0].Vec))
	for _, c := range list {
		addScaled(mean, 1/float64(len(list)), c.Vec)
	}
	centred := make([][]float64, len(list))
	for i, c := range list {
		centred[i] = make([]float64, len(mean))
		addScaled(centred[i], 1, c.Vec)
		addScaled(centred[i], -1, mean)
	}
	first := longest(centred, nil)
	second := longest(centred, first)
	xy := make([][2]float64, len(list))
	low, high := [2]float64{math.Inf(1), math.Inf(1)}, [2]float64{math.Inf(-1), math.Inf(-1)}
	for i, c := range centred {
		xy[i] = [2]float64{dot(c, first), dot(c, second)}
		for d, at := range xy[i] {
			low[d], high[d] = min(low[d], at), max(high[d], at)
		}
	}
	scale := min((mapWidth-2*mapEdge)/(high[0]-low[0]), (mapHeight-2*mapEdge)/(high[1]-low[1]))
	if scale == 0 || math.IsNaN(scale) || math.IsInf(scale, 0) {
		scale = 1
	}
	for _, p := range xy {
		out = append(out, [2]int{int(mapWidth/2 + scale*(p[0]-(low[0]+high[0])/2)), int(mapHeight/2 + scale*(p[1]-(low[1]+high[1])/2))})
	}
	return out, mapWidth / scale
}

// longest returns the direction in which the points are spread most, at a right angle to another one.
func longest(points [][]float64, not []float64) []float64 {
	dims := len(points[0])
	v := make([]float64, dims)
	for d := range v {
		v[d] = 1 / float64(d+1) // any start that is in no special direction
	}
	for range 30 {
		next := make([]float64, dims)
		for _, p := range points {
			addScaled(next, dot(p, v), p)
		}
		if not != nil {
			addScaled(next, -dot(next, not), not)
		}
		length := math.Sqrt(dot(next, next))
		if length == 0 || math.IsNaN(length) {
			return v
		}
		clear(v)
		addScaled(v, 1/length, next)
	}
	return v
}

// addScaled adds factor times v to sum. If v has fewer dimensions, they are repeated.
func addScaled(sum []float64, factor float64, v []float64) {
	for d := range sum {
		sum[d] += factor * v[d%len(v)]
	}
}

func dot(a, b []float64) (sum float64) {
	for i := range a {
		sum += a[i] * b[i]
	}
	return sum
}
