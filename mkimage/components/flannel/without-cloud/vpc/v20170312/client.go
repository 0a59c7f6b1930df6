// Package v20170312 is a stub of the Tencent Cloud VPC client. Every API call returns errNotBuiltIn.
package v20170312

import "errors"

var errNotBuiltIn = errors.New("this build has no client for Tencent Cloud")

// Client is a stub of the VPC client.
type Client struct{}

// Filter selects resources by the values of a field.
type Filter struct {
	Name   *string
	Values []*string
}

// Route is a row of a route table.
type Route struct {
	RouteId              *uint64
	DestinationCidrBlock *string
	GatewayType          *string
	GatewayId            *string
	RouteType            *string
	Enabled              *bool
}

// RouteTable holds routes.
type RouteTable struct {
	RouteTableId *string
	RouteSet     []*Route
}

// DescribeRouteTablesRequest asks for route tables.
type DescribeRouteTablesRequest struct{ Filters []*Filter }

// DescribeRouteTablesResponse contains the matching route tables.
type DescribeRouteTablesResponse struct {
	Response struct{ RouteTableSet []*RouteTable }
}

// RoutesRequest lists the routes to create or delete.
type RoutesRequest struct {
	RouteTableId *string
	Routes       []*Route
}

// NewClientWithSecretId always returns errNotBuiltIn.
func NewClientWithSecretId(id, secret, region string) (*Client, error) { return nil, errNotBuiltIn }

// NewDescribeRouteTablesRequest returns an empty request.
func NewDescribeRouteTablesRequest() *DescribeRouteTablesRequest {
	return &DescribeRouteTablesRequest{}
}

// NewCreateRoutesRequest returns an empty request.
func NewCreateRoutesRequest() *RoutesRequest { return &RoutesRequest{} }

// NewDeleteRoutesRequest returns an empty request.
func NewDeleteRoutesRequest() *RoutesRequest { return &RoutesRequest{} }

// DescribeRouteTables always returns errNotBuiltIn.
func (*Client) DescribeRouteTables(*DescribeRouteTablesRequest) (*DescribeRouteTablesResponse, error) {
	return nil, errNotBuiltIn
}

// CreateRoutes always returns errNotBuiltIn.
func (*Client) CreateRoutes(*RoutesRequest) (*RoutesRequest, error) { return nil, errNotBuiltIn }

// DeleteRoutes always returns errNotBuiltIn.
func (*Client) DeleteRoutes(*RoutesRequest) (*RoutesRequest, error) { return nil, errNotBuiltIn }
