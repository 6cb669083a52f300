//! Requests about the list of everything that should run.

use hyper::Method;
use quorumd_base::AgentName;

use super::call::{Call, Client, ReadOptions};
use super::error::Error;
use super::messages::{
    AddressesAnswer, ReportAnswer, ServiceId, ServiceReport, ServicesAnswer, VirtualIps,
};

impl Client {
    /// Returns all services, virtual IPs, jobs and file sets.
    pub async fn services(&self, options: &ReadOptions) -> Result<ServicesAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/services").read(options)).await
    }

    /// Forgets the hosts that neither run a service nor wait for it. For administrators.
    pub async fn remove_service(&self, id: &ServiceId) -> Result<ReportAnswer, Error> {
        self.json(&call(Method::DELETE, "/v1/services/", id)).await
    }

    /// Returns the elections and jobs behind the agents of a rule.
    #[doc(hidden)]
    pub async fn services_of_rule(
        &self,
        rule: &str,
        options: &ReadOptions,
    ) -> Result<ServicesAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/services").query("rule", rule).read(options)).await
    }

    /// Forgets those of them that no agent of the rule runs or waits for. For administrators.
    #[doc(hidden)]
    pub async fn remove_services_of_rule(&self, rule: &str) -> Result<ReportAnswer, Error> {
        let name = AgentName::of_rule(rule).to_string();
        self.json(&Call::new(Method::DELETE, "/v1/services/").name(name.as_bytes())).await
    }

    /// Returns the services other than `id` that have a virtual IP of `virtual_ips`.
    #[doc(hidden)]
    pub async fn address_holders(
        &self,
        id: &ServiceId,
        virtual_ips: &VirtualIps,
        options: &ReadOptions,
    ) -> Result<AddressesAnswer, Error> {
        let call = call(Method::GET, "/v1/addresses/", id).query("ips", virtual_ips.ip_list());
        self.json(&call.query("segment", &virtual_ips.segment).read(options)).await
    }

    /// Says what this host does about a service. An unchanged report costs no write.
    pub async fn put_report(
        &self,
        id: &ServiceId,
        report: &ServiceReport,
    ) -> Result<ReportAnswer, Error> {
        self.json(&call(Method::PUT, "/v1/reports/", id).json(report)?).await
    }

    /// Says that this host is no longer meant to run a service.
    pub async fn delete_report(&self, id: &ServiceId) -> Result<ReportAnswer, Error> {
        self.json(&call(Method::DELETE, "/v1/reports/", id)).await
    }
}

fn call(method: Method, path: &str, id: &ServiceId) -> Call {
    Call::new(method, path).name(id.to_string().as_bytes())
}
