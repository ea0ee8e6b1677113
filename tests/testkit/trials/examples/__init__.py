"""The trial of ``deploy/examples``: the table of its servers, their site, the stages, and a thief."""
